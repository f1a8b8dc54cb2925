"""Find the alert that explains another one, so that one cause makes one message."""

from collections.abc import Iterator, Mapping

from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.alert import Alert, AlertKind, alert_key
from meshswarm.model.service import Service
from meshswarm.model.task import Reason, TaskState
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.store.lookups.jobs import last_result
from meshswarm.store.lookups.volume_backups import present_holders
from meshswarm.store.view import View

FRESH_MS = 300_000
"""For this time after the loss of a node, the loss explains all trouble in the stacks that had
tasks there. Many services need each other without `depends_on`."""


class Causes:
    """The causes among the alerts of one view."""

    def __init__(self, view: View, alerts: Mapping[str, Alert], now_ms: int) -> None:
        self._view, self._alerts = view, alerts
        self._lost: dict[NodeId, str] = {}
        self._hit_services: dict[ServiceId, str] = {}
        self._hit_stacks: dict[str | None, str] = {}
        for node in view.sorted_nodes():
            if (key := alert_key(AlertKind.NODE_LOST, node.name)) in alerts:
                self._lost[node.id] = key
                self._note_tasks(node.id, key, is_fresh=now_ms - node.since_ms < FRESH_MS)

    def _note_tasks(self, node_id: NodeId, key: str, *, is_fresh: bool) -> None:
        """Note the services that have just lost tasks with the node, or still miss them."""
        view = self._view
        for task in (view.tasks[one] for one in view.tasks_by_node.get(node_id, ())):
            if task.is_live or task.status.state is TaskState.LOST:
                if is_fresh or task.is_live or task.service_id in view.unplaced:
                    self._hit_services.setdefault(task.service_id, key)
                if is_fresh and task.stack is not None:
                    self._hit_stacks.setdefault(task.stack, key)

    def cause_of(self, alert: Alert) -> str:
        """Return the key of the alert that explains this one; empty if there is none."""
        service = self._service_of(alert)
        return "" if service is None else next(filter(None, self._suspects(alert, service)), "")

    def _service_of(self, alert: Alert) -> Service | None:
        view = self._view
        if alert.kind not in (AlertKind.ROLLOUT_FAILED, AlertKind.CRASH_LOOP, AlertKind.JOB_FAILED):
            return None
        job = view.job_named(alert.subject) if alert.kind is AlertKind.JOB_FAILED else None
        run = last_result(view, job) if job else None
        return view.services.get(run.service_id) if run else view.service_named(alert.subject)

    def _suspects(self, alert: Alert, service: Service) -> Iterator[str | None]:
        needed = self._dependencies(service)
        yield from (self._hit_services.get(one.id) for one in (service, *needed))
        yield self._hit_stacks.get(service.spec.stack)
        yield from self._full_disks(service)
        if service.spec.backup is not None:
            yield from self._of_backup(service.spec.backup)
        if alert.kind is AlertKind.CRASH_LOOP:
            yield self._firing(AlertKind.ROLLOUT_FAILED, alert.subject)
        if alert.kind is not AlertKind.ROLLOUT_FAILED:
            # The store refuses cycles of dependencies, so some service is left without a cause.
            yield from (self._firing(AlertKind.CRASH_LOOP, one.spec.name) for one in needed[::-1])

    def _firing(self, kind: AlertKind, subject: str) -> str | None:
        key = alert_key(kind, subject)
        return key if key in self._alerts else None

    def _dependencies(self, service: Service) -> list[Service]:
        """Return the services that this one depends on, also indirectly, the nearest first."""
        found, seen = [service], {service.id}
        for one in found:
            for dependency in one.spec.depends_on:
                other = self._view.service_named(dependency.service)
                if other is not None and other.id not in seen:
                    seen.add(other.id)
                    found.append(other)
        return found[1:]

    def _full_disks(self, service: Service) -> Iterator[str | None]:
        for task in self._view.tasks_of(service.id):
            node = self._view.nodes.get(task.node_id) if task.node_id else None
            if node is not None and task.status.reason is Reason.DISK_FULL:
                yield self._firing(AlertKind.DISK_LOW, node.name)

    def _of_backup(self, spec: BackupSpec) -> Iterator[str | None]:
        if self._lost:
            named = [self._view.node_ids.get(name) for name in (spec.node, spec.to) if name]
            found = [] if spec.node else present_holders(self._view, spec.volume)
            yield from (self._lost.get(one) for one in (*found, *named) if one)
