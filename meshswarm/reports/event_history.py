"""Find out what happened to the objects of a cluster.

The events come from the rows of the cluster, and from changes between two views. Rows describe the
past as long as they are kept: some ended tasks of each slot, and the last ten revisions of each
service. A reader that lags sees several changes as one. Pure.
"""

from collections.abc import Iterable, Iterator, Mapping

from attrs import evolve, frozen

from meshswarm.control.nodes.events import FORGOT, LEADER
from meshswarm.control.nodes.lost_tasks import why_lost
from meshswarm.formats.wording import plain_line
from meshswarm.model.autoscale import StepReason
from meshswarm.model.disk_use import DISK_LOW, DISK_OK
from meshswarm.model.job import Run
from meshswarm.model.node import (
    CLOCK_SET,
    SHUTTING_DOWN,
    UNHEALTHY,
    UNHEALTHY_EVENT,
    WELL,
    Node,
    NodeState,
)
from meshswarm.model.rollout import Rollout
from meshswarm.model.service import Service
from meshswarm.model.task import DesiredState, Reason, Task, TaskState
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.network.endpoints import Standing
from meshswarm.network.traffic_report import EndpointReport, endpoint_reports, traffic_changes
from meshswarm.reports.feature_events import (
    backup_events,
    git_events,
    group_changes,
    pool_events,
    transfer_events,
)
from meshswarm.reports.wording import instant, node_name, state_in_words
from meshswarm.store.handlers.autoscale import scaling_of
from meshswarm.store.view import View


@frozen(kw_only=True)
class Event:
    """An event of one object."""

    at_ms: int
    kind: str
    """task, endpoint, service, rollout, backup, node, stack, config, secret; user for a command."""
    name: str
    """`SERVICE.SLOT` for a task, and the user's name for a command."""
    event: str
    node: str | None = None
    reason: str = ""
    """The reason in one word, for programs."""
    message: str = ""
    id: str = ""
    service: str | None = None
    stack: str | None = None
    members: tuple[str, ...] = ()
    """The services that move with a volume group."""

    def row(self) -> Mapping[str, object]:
        """Return the event as JSON has it. The keys are never renamed or removed."""
        return {
            "at": instant(self.at_ms),
            "kind": self.kind,
            "name": self.name,
            "event": self.event,
            "node": self.node,
            "reason": self.reason,
            "message": self.message,
            "id": self.id,
            "service": self.service,
            "stack": self.stack,
        }

    @property
    def words(self) -> str:
        """Return the event with its place and reason."""
        where = f" on {self.node}" if self.node and self.kind in ("task", "endpoint") else ""
        why = self.message.removeprefix(f"{self.event}, ") or self.reason.replace("_", " ")
        return f"{self.event}{where}" + (f": {plain_line(why)}" if why else "")

    def __str__(self) -> str:
        return f"{instant(self.at_ms) or '-':24}  {self.kind:8}  {self.name:24}  {self.words}"


def past(view: View) -> list[Event]:
    """Return the events that the rows still describe, oldest first."""
    found: list[Event] = []
    for task in view.tasks.values():
        found += task_past(view, task)
    for service in view.services.values():
        found += service_past(view, service)
        found += _endpoints_past(view, service)
    found += (Event(**fields) for fields in transfer_events(None, view))
    found += (Event(**fields) for fields in backup_events(None, view))
    found += (Event(**fields) for fields in pool_events(None, view))
    found += (Event(**fields) for fields in git_events(View(), view))
    found += _groups(View(), view, with_former=True)
    found += _backups(view, view.runs.values())
    for node in view.nodes.values():
        found += node_past(node)
    for name, table in _plain_tables(view):
        found += _plain_past(name, table)
    return sorted(found, key=_order)


def changes(before: View, after: View) -> list[Event]:
    """Return the events between two views, in the order of time."""
    found: list[Event] = []
    for task in _differing(before.tasks, after.tasks):
        found += _task_changes(after, before.tasks.get(task.id), task)
    for task in _gone(before.tasks, after.tasks):
        found.append(_task(before, task, "forgotten", after.clock_ms))
    for service in _differing(before.services, after.services):
        found += _service_changes(before, after, service)
    for service in _gone(before.services, after.services):
        found.append(_service(service, "removed", after.clock_ms))
    for rollout in _differing(before.rollouts, after.rollouts):
        known = before.rollouts.get(rollout.service_id)
        if known is None or (known.phase, known.edition) != (rollout.phase, rollout.edition):
            found.append(_rollout(after, rollout))
    for node in _differing(before.nodes, after.nodes):
        found += _node_changes(before.nodes.get(node.id), node, after.clock_ms)
    for node in _gone(before.nodes, after.nodes):
        found.append(_node(node, "removed", after.clock_ms))
    found += (Event(**fields) for fields in transfer_events(before, after))
    found += (Event(**fields) for fields in backup_events(before, after))
    found += (Event(**fields) for fields in pool_events(before, after))
    found += (Event(**fields) for fields in git_events(before, after))
    found += _groups(before, after)
    found += _endpoint_changes(before, after)
    found += _backups(after, (r for key, r in after.runs.items() if before.runs.get(key) != r))
    tables = zip(_plain_tables(before), _plain_tables(after), strict=True)
    for (name, old), (_, new) in tables:
        found += _plain_changes(name, old, new, after.clock_ms)
    return sorted(found, key=_order)


_ENDINGS = frozenset(state.label for state in TaskState if state.is_terminal)


def _order(event: Event) -> tuple[int, int]:
    """Sort by time, and put causes before effects if one log entry caused both.

    For example a node is lost, so its tasks are lost, so new tasks replace them.
    """
    kinds = ("node", "volume", "config", "secret", "service", "stack", "rollout", "backup", "task")
    if event.kind in ("pool", "git"):
        return event.at_ms, -1
    if event.kind == "endpoint":
        return event.at_ms, len(kinds) + 2
    later = 0
    if event.kind == "task" and event.event not in _ENDINGS:
        later = 2 if event.event == "forgotten" else 1
    return event.at_ms, kinds.index(event.kind) + later


def asked(at_ms: int, by: str, words: str) -> Event:
    """Return the event for a user's command in the log. The log does not say whether the command
    was refused; the events of the objects do."""
    return Event(at_ms=at_ms, kind="user", name=by, event="asked", message=words)


def concerns(event: Event, service: Service) -> bool:
    """Return whether the event is about this service, or is a command for it or its stack."""
    if event.kind == "git":
        return event.stack is not None and event.stack == service.spec.stack
    if event.kind != "user":
        return service.spec.name in (event.service, *event.members)
    words = event.message.replace(":", " ").replace(";", " ").split()
    names = {service.spec.name, service.id}
    is_stack = service.spec.stack is not None and "stack" in words and service.spec.stack in words
    return bool(names.intersection(words)) or is_stack


# --- tasks ----------------------------------------------------------------------------------------


def _task(view: View, task: Task, event: str, at_ms: int, *, why: bool = False) -> Event:
    node = node_name(view, task.node_id)
    return Event(
        at_ms=at_ms,
        kind="task",
        name=f"{task.service_name}.{task.slot or node or '-'}",
        event=event,
        node=node,
        reason=task.status.reason.value if why else "",
        message=_message(task, node) if why else "",
        id=task.id,
        service=task.service_name,
        stack=task.stack,
    )


def _message(task: Task, node: str | None) -> str:
    """Return the task's message. A returned node's report has replaced the cause of the loss."""
    if task.status.reason is Reason.NODE_RETURNED and task.status.state is TaskState.LOST and node:
        report = f"; back again, {node} reported: {task.status.message}"
        return why_lost(task, node) + (report if task.status.message else "")
    return task.status.message


def task_past(view: View, task: Task) -> Iterator[Event]:
    """Yield the creation, the start and the present state of a task."""
    status = task.status
    yield _task(view, task, "created", task.created_at_ms)
    has_begun = status.started_at_ms is not None
    if status.started_at_ms is not None:
        yield _task(view, task, "running", status.started_at_ms, why=task.is_healthy)
    if status.state > TaskState.PENDING and not (has_begun and status.state is TaskState.RUNNING):
        yield _task(view, task, status.state.label, status.since_ms or task.created_at_ms, why=True)
    if status.memory_killed_at_ms:
        yield _memory_kill(view, task)


def _memory_kill(view: View, task: Task) -> Event:
    event = _task(view, task, "process killed", task.status.memory_killed_at_ms)
    message = "the task reached its memory limit, and kept running"
    return evolve(event, reason=Reason.OUT_OF_MEMORY.value, message=message)


def _task_changes(view: View, known: Task | None, task: Task) -> Iterator[Event]:
    now_ms = view.clock_ms
    if known is None:
        yield _task(view, task, "created", task.created_at_ms or now_ms, why=True)
        return
    if known.node_id is None and task.node_id is not None:
        yield _task(view, task, "assigned", now_ms)
    if known.desired < task.desired and task.desired > DesiredState.RUNNING:
        event = _task(view, task, "asked to stop", now_ms)
        yield evolve(event, reason=task.ending.value)
    if task.status.memory_killed_at_ms > known.status.memory_killed_at_ms:
        yield _memory_kill(view, task)
    if known.status.state is not task.status.state:
        if task.status.state is not TaskState.ASSIGNED:
            at_ms = task.status.since_ms or now_ms
            yield _task(view, task, task.status.state.label, at_ms, why=True)
    elif known.status.health is not task.status.health:
        yield _task(view, task, task.status.health.value, now_ms, why=True)
    elif known.status.message != task.status.message and task.status.message:
        yield _task(view, task, task.status.state.label, now_ms, why=True)


# --- endpoints ------------------------------------------------------------------------------------


def _endpoint(view: View, report: EndpointReport, at_ms: int) -> Event:
    words = "gets traffic" if report.gets_traffic else "gets no traffic"
    event = _task(view, view.tasks[report.task_id], words, at_ms)
    return evolve(event, kind="endpoint", reason=report.standing.value, message=report.message)


def _endpoints_past(view: View, service: Service) -> Iterator[Event]:
    """Yield whether each task gets traffic now.

    Rows do not say when health changed. So a serving task has the time of its start, and an unfit
    one that of the view.
    """
    for report in endpoint_reports(view, service.id):
        node = view.node_named(report.node)
        if report.standing in (Standing.UNHEALTHY, Standing.LEAVING):
            yield _endpoint(view, report, view.clock_ms)
        elif report.standing is Standing.SILENT and node is not None:
            yield _endpoint(view, report, node.since_ms)
        elif report.standing is not Standing.WAITING:
            yield _endpoint(view, report, view.tasks[report.task_id].status.since_ms)


def _endpoint_changes(before: View, after: View) -> Iterator[Event]:
    tasks = (*_differing(before.tasks, after.tasks), *_gone(before.tasks, after.tasks))
    nodes = (node.id for node in _differing(before.nodes, after.nodes))
    for report in traffic_changes(before, after, (task.id for task in tasks), nodes):
        yield _endpoint(after if report.task_id in after.tasks else before, report, after.clock_ms)


# --- services and rollouts ------------------------------------------------------------------------


def _service(service: Service, event: str, at_ms: int, message: str = "") -> Event:
    return Event(
        at_ms=at_ms,
        kind="service",
        name=service.spec.name,
        event=event,
        message=message,
        id=service.id,
        service=service.spec.name,
        stack=service.spec.stack,
    )


def service_past(view: View, service: Service) -> Iterator[Event]:
    """Yield the creation of a service, its kept revisions, and its last rollout."""
    yield _service(service, "created", service.created_at_ms)
    for number, revision in sorted(view.revisions.get(service.id, {}).items()):
        if number > 1:
            yield _service(service, "changed", revision.created_at_ms, _version(service, number))
    yield from _steps(view, service, 0)
    rollout = view.rollouts.get(service.id)
    if rollout is not None:
        yield _rollout(view, rollout)


def _steps(view: View, service: Service, first: int) -> Iterator[Event]:
    """Yield the kept steps of autoscaling, from the one with this number on."""
    for step in scaling_of(view, service).steps:
        if step.number >= first:
            word = "scaled" if step.reason is StepReason.BY_HAND else "autoscaled"
            words = f"from {step.before} to {step.after}: {step.message}"
            yield evolve(_service(service, word, step.at_ms, words), reason=step.reason.value)


def _service_changes(before: View, after: View, service: Service) -> Iterator[Event]:
    known, now_ms = before.services.get(service.id), after.clock_ms
    if known is None:
        yield _service(service, "created", now_ms)
        return
    steps = list(_steps(after, service, scaling_of(before, known).next_number))
    yield from steps
    if known.spec.replicas != service.spec.replicas and not steps:
        words = f"from {known.spec.replicas} to {service.spec.replicas}"
        yield _service(service, "scaled", now_ms, words)
    if known.revision != service.revision:
        yield _service(service, "changed", now_ms, _version(service, service.revision))
    elif known.spec.replicas == service.spec.replicas and known.spec != service.spec:
        yield _service(service, "changed", now_ms, "nothing that its tasks are made of")


def _version(service: Service | None, number: int) -> str:
    return "" if service and service.spec.stack else f"revision {number}"


def _rollout(view: View, rollout: Rollout) -> Event:
    service = view.services.get(rollout.service_id)
    name = service.spec.name if service else rollout.service_id
    return Event(
        at_ms=rollout.since_ms,
        kind="rollout",
        name=name,
        event=rollout.phase.value.replace("_", " "),
        reason=rollout.reason.value,
        message=rollout.cause or _version(service, rollout.revision),
        id=rollout.service_id,
        service=name,
        stack=service.spec.stack if service else None,
    )


def _backups(view: View, runs: Iterable[Run]) -> Iterator[Event]:
    """Yield the end of each run that backs up a volume, under the volume's name."""
    for run in runs:
        service = view.services.get(run.service_id)
        if service and service.spec.backup and run.ended_at_ms is not None:
            event = _service(service, run.phase.value, run.ended_at_ms, run.message)
            volume = service.spec.backup.volume
            yield evolve(event, kind="backup", name=volume, reason=run.reason.value)


def _groups(before: View, view: View, *, with_former: bool = False) -> Iterator[Event]:
    """Yield the events of volume groups, each under the name of its first volume."""
    for row in view.volume_sets.values():
        found = list(group_changes(before, view, row))
        if with_former and row.former_switches and not row.is_ended:
            *earlier, last = row.former_switches
            former = VolumeGroup(id=row.id, names=row.names, primary=row.primary, policy=row.policy)
            former = evolve(former, earlier_switches=tuple(earlier), last_switch=last)
            found += group_changes(before, view, former)
        for at_ms, word, text in found:
            event = Event(at_ms=at_ms, kind="volume", name=row.main_volume, event=word, id=row.id)
            yield evolve(
                event, node=node_name(view, row.primary), message=text, members=row.services
            )


# --- nodes, and objects without states ------------------------------------------------------------


def _node(node: Node, event: str, at_ms: int, message: str = "") -> Event:
    return Event(
        at_ms=at_ms,
        kind="node",
        name=node.name,
        event=event,
        node=node.name,
        message=message,
        id=node.id,
    )


def node_past(node: Node) -> Iterator[Event]:
    """Yield the node's recorded events, earlier times when it went down, and its state."""
    recorded = {(node_event.event, node_event.at_ms) for node_event in node.events}
    for event in node.events:
        yield _node(node, event.event, event.at_ms, event.message)
    for at_ms in node.downs_ms:
        if (NodeState.DOWN.value, at_ms) not in recorded and at_ms != node.since_ms:
            yield _node(node, NodeState.DOWN.value, at_ms)
    state = state_in_words(node)
    if (state, node.since_ms) not in recorded and state not in (SHUTTING_DOWN, UNHEALTHY):
        yield _node(node, state, node.since_ms, node.message)


def _node_changes(known: Node | None, node: Node, now_ms: int) -> Iterator[Event]:
    if known is None:
        yield _node(node, "joined", now_ms, f"as {node.role.value}")
        return
    if known.state is not node.state:
        event = state_in_words(node).replace(UNHEALTHY, UNHEALTHY_EVENT)
        yield _node(node, event, node.since_ms or now_ms, node.message)
    if known.incarnation != node.incarnation:
        yield _node(node, "restarted", now_ms)
    for node_event in node.events:
        is_news = node_event.event in (
            DISK_LOW,
            DISK_OK,
            LEADER,
            FORGOT,
            SHUTTING_DOWN,
            UNHEALTHY_EVENT,
            WELL,
        )
        if (is_news or node_event.event == CLOCK_SET) and node_event not in known.events:
            yield _node(node, node_event.event, node_event.at_ms, node_event.message)
    if known.availability is not node.availability:
        yield _node(node, f"availability {node.availability.value}", now_ms)
    had, has = known.description.wire.problems, node.description.wire.problems
    yield from (
        _node(node, "network problem", now_ms, problem) for problem in has if problem not in had
    )
    if had and not has:
        yield _node(node, "network works", now_ms)
    if known.labels != node.labels:
        words = ", ".join(f"{key}={value}" for key, value in sorted(node.labels.items()))
        yield _node(node, "labelled", now_ms, words or "no labels any more")


def _plain_tables(view: View) -> Iterator[tuple[str, Mapping[str, object]]]:
    """Yield the tables whose rows are only created, changed and removed."""
    yield "stack", view.stacks
    yield "config", view.configs
    yield "secret", view.secrets


def _plain_past(kind: str, table: Mapping[str, object]) -> Iterator[Event]:
    for name, row in table.items():
        stack = name if kind == "stack" else None
        created_ms, updated_ms = _times(row)
        yield Event(at_ms=created_ms, kind=kind, name=name, event="created", stack=stack)
        if updated_ms != created_ms:
            yield Event(at_ms=updated_ms, kind=kind, name=name, event="changed", stack=stack)


def _plain_changes(
    kind: str, before: Mapping[str, object], after: Mapping[str, object], now_ms: int
) -> Iterator[Event]:
    if before is after:
        return
    for name in sorted({*before, *after}):
        known, row = before.get(name), after.get(name)
        if known is row or known == row:
            continue
        event = "created" if known is None else "removed" if row is None else "changed"
        stack = name if kind == "stack" else None
        yield Event(at_ms=now_ms, kind=kind, name=name, event=event, stack=stack)


def _times(row: object) -> tuple[int, int]:
    created: int = getattr(row, "created_at_ms", 0)
    updated: int = getattr(row, "updated_at_ms", created)
    return created, updated


# --- tables ---------------------------------------------------------------------------------------


def _differing[K, R](before: Mapping[K, R], after: Mapping[K, R]) -> Iterable[R]:
    """Return the rows that are new or have changed."""
    return [row for key, row in after.items() if before.get(key) is not row]


def _gone[K, R](before: Mapping[K, R], after: Mapping[K, R]) -> Iterable[R]:
    return [row for key, row in before.items() if key not in after]
