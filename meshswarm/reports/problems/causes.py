"""Find the problem that has caused another one."""

from collections.abc import Iterable, Iterator

from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.service import Service
from meshswarm.model.task import Reason, TaskState
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.problem import Problem
from meshswarm.store.lookups.jobs import last_result
from meshswarm.store.lookups.volume_backups import present_holders
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View

FRESH_MS = 300_000
"""For this time after the loss of a node, the loss explains all trouble in the stacks that had
tasks there. Many services need each other without `depends_on`."""

_LOST = (Code.NODE_DOWN, Code.NODE_UNHEALTHY)

_OF_TASKS = (
    *(Code.ROLLOUT_FAILED, Code.CRASH_LOOP, Code.SERVICE_DOWN, Code.SERVICE_STARTING),
    *(Code.SERVICE_SHORT, Code.REQUESTS_FAILING, Code.JOB_FAILED, Code.JOB_STUCK),
)
"""The problems that may be the fault of other services, or of hosts."""

_OF_POOLS = (Code.VOLUME_BLOCKED, Code.STANDBY_BEHIND)

_BY_REASON = {Reason.DISK_FULL: Code.DISK_LOW, Reason.OUT_OF_MEMORY: Code.HOST_OUT_OF_MEMORY}


class Causes:
    """The causes among the problems of one view. No chain of causes is a circle."""

    def __init__(self, view: View, problems: Iterable[Problem], now_ms: int) -> None:
        self._view = view
        self._keys = {
            (problem.code, problem.subject): problem.key
            for problem in problems
            if problem.is_trouble
        }
        self._lost: dict[NodeId, str] = {}
        self._hit_services: dict[ServiceId, str] = {}
        self._hit_stacks: dict[str | None, str] = {}
        for node in view.sorted_nodes():
            if key := self._key(node.name, *_LOST):
                self._lost[node.id] = key
                self._note_tasks(node.id, key, is_fresh=now_ms - node.since_ms < FRESH_MS)

    def _key(self, subject: str, *codes: Code) -> str:
        """Return the key of the subject's first problem with one of these codes; else ""."""
        return next(filter(None, (self._keys.get((code, subject)) for code in codes)), "")

    def _note_tasks(self, node_id: NodeId, key: str, *, is_fresh: bool) -> None:
        """Note the services that have just lost tasks with the node, or still miss them."""
        view = self._view
        for task in (view.tasks[task_id] for task_id in view.tasks_by_node.get(node_id, ())):
            if task.is_live or task.status.state is TaskState.LOST:
                if is_fresh or task.is_live or task.service_id in view.unplaced:
                    self._hit_services.setdefault(task.service_id, key)
                if is_fresh and task.stack is not None:
                    self._hit_stacks.setdefault(task.stack, key)

    def cause_of(self, problem: Problem) -> str:
        """Return the key of the problem that explains this one; empty if there is none."""
        suspects = (*self._of_cluster(problem), *self._of_service(problem))
        return next((key for key in suspects if key and key != problem.key), "")

    def _of_cluster(self, problem: Problem) -> Iterator[str]:
        if problem.code in (Code.NODE_DOWN, Code.NODE_SILENT):
            yield self._key("cluster", Code.MASS_OUTAGE)
        elif problem.code is Code.TASKS_FENCED:
            yield self._key("cluster", Code.NO_LEADER)
        elif problem.code is Code.PLAIN_REFUSED:
            return
        elif problem.code is Code.NODE_UNHEALTHY and self._is_cut_off(problem.node):
            yield self._key(problem.node, Code.PLAIN_REFUSED)
        elif problem.node:
            yield self._key(problem.node, Code.NODE_DOWN, Code.NODE_SILENT, Code.NODE_UNHEALTHY)
        if problem.code in _OF_POOLS:
            yield self._key(problem.node, Code.POOL_LOW)
        elif problem.code is Code.MAJORITY_THIN:
            yield self._key(problem.node, Code.MANAGER_SILENT, Code.MANAGER_LIMITED)

    def _is_cut_off(self, name: str) -> bool:
        node = self._view.nodes[self._view.node_ids[name]]
        return all(condition.kind is ConditionKind.OVERLAY for condition in node.conditions)

    def _of_service(self, problem: Problem) -> Iterator[str | None]:
        view, code, name = self._view, problem.code, problem.subject
        if code not in _OF_TASKS or (service := self._service_of(problem)) is None:
            return
        if (rollout := view.rollouts.get(service.id)) and rollout.rejection:
            # Its tasks run, and have failed more requests than the old ones.
            yield self._key(name, Code.ROLLOUT_FAILED)
            return
        needed = self._dependencies(service)
        yield from (self._hit_services.get(other.id) for other in (service, *needed))
        yield self._hit_stacks.get(service.spec.stack)
        yield from self._of_preemptions(service)
        for task in view.tasks_of(service.id):
            if task.node_id and task.status.reason in _BY_REASON:
                yield self._key(name_of(view, task.node_id), _BY_REASON[task.status.reason])
        if service.spec.backup is not None:
            yield from self._of_backup(service.spec.backup)
        if code is Code.ROLLOUT_FAILED:
            return
        yield self._key(name, Code.ROLLOUT_FAILED)
        down = (Code.SERVICE_STUCK, Code.SERVICE_STRANDED, Code.CRASH_LOOP, Code.SERVICE_DOWN)
        if code is Code.REQUESTS_FAILING:
            yield self._key(name, *down)
        # The store refuses cycles of dependencies, so some service is left without a cause.
        yield from (self._key(service.spec.name, *down) for service in reversed(needed))

    def _of_preemptions(self, service: Service) -> Iterator[str]:
        """Yield the nodes that were lost just before a task of the service was preempted."""
        view = self._view
        for task in (task for task in view.tasks_of(service.id) if task.ending is Reason.PREEMPTED):
            at_ms = task.status.since_ms if task.status.state.is_terminal else view.clock_ms
            for node_id, key in self._lost.items():
                if 0 <= at_ms - view.nodes[node_id].since_ms < FRESH_MS:
                    yield key

    def _service_of(self, problem: Problem) -> Service | None:
        view = self._view
        job = view.job_named(problem.subject) if problem.code is Code.JOB_FAILED else None
        run = last_result(view, job) if job else None
        return (
            view.services.get(run.service_id) if run else view.service_named(problem.services[-1])
        )

    def _dependencies(self, service: Service) -> list[Service]:
        """Return the services that this one depends on, also indirectly, the nearest first."""
        found, seen = [service], {service.id}
        for other_service in found:
            for dependency in other_service.spec.depends_on:
                other = self._view.service_named(dependency.service)
                if other is not None and other.id not in seen:
                    seen.add(other.id)
                    found.append(other)
        return found[1:]

    def _of_backup(self, spec: BackupSpec) -> Iterator[str | None]:
        if self._lost:
            named = [self._view.node_ids.get(name) for name in (spec.node, spec.to) if name]
            found = [] if spec.node else present_holders(self._view, spec.volume)
            yield from (self._lost.get(node_id) for node_id in (*found, *named) if node_id)
