"""Records a forecast: the timeline, and how long each service had too few working tasks.

A task works while it really runs and is healthy. So an outage begins when the host dies, not when
the cluster notices.
"""

from collections.abc import Container, Iterator
from functools import partial

from attrs import define, field, frozen

from meshswarm.agent.task_record import HeldState
from meshswarm.control.scheduling.sidecars import with_main_services
from meshswarm.control.services.restart import stays_down
from meshswarm.control.services.slot_steps import belongs_on
from meshswarm.control.services.slots import slots_of
from meshswarm.forecast.clock import Clock
from meshswarm.forecast.hosts import Host
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.autoscale import StepReason
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import Mode, Service
from meshswarm.model.task import DesiredState, Health, Reason, Task, TaskState
from meshswarm.network.traffic_report import traffic_changes
from meshswarm.store.apply import Applied
from meshswarm.store.commands import Command
from meshswarm.store.view import Key, Table, View

MAX_EVENTS = 10_000
"""The most events in a timeline. Later ones are only counted."""

TRAFFIC, NO_TRAFFIC = "traffic", "no_traffic"
"""The kinds of events in which a task begins and ceases to get new connections."""

SERVING = (Health.NONE, Health.HEALTHY)


@frozen(kw_only=True)
class TimelineEvent:
    """One event of the timeline."""

    at_ms: int
    """The time since the change that the forecast is about."""
    kind: str
    """`node`, `managers`, `rollout`, `autoscale`, `pool`, `volume` or `service`. For tasks:
    `placed`, `running`, `healthy`, `unhealthy`, `waiting`, `stopping`, `traffic`, `no_traffic`, or
    the final state."""
    service: str | None = None
    slot: str | None = None
    """`SERVICE.SLOT`, or `SERVICE.NODE` for a global service."""
    node: str | None = None
    message: str = ""


@frozen(kw_only=True)
class ServingChange:
    """A task begins or ceases to work."""

    at_ms: int
    service: str
    slot: str
    task: TaskId
    node: str | None
    is_serving: bool


@define
class Span:
    """The longest time for which a condition was true, and since when it is true now."""

    longest_ms: int = 0
    since_ms: int | None = None

    def note(self, is_so: bool, now_ms: int) -> None:
        """Note that the condition is true or false from now on."""
        if self.since_ms is not None:
            self.longest_ms = max(self.longest_ms, now_ms - self.since_ms)
        if is_so and self.since_ms is None:
            self.since_ms = now_ms
        elif not is_so:
            self.since_ms = None


@define
class Meter:
    """Compares a service's working tasks with the number that it should have."""

    serving: set[TaskId] = field(factory=set)
    wanted: int = 0
    out: Span = field(factory=Span)
    """The time without any working task."""
    short: Span = field(factory=Span)
    """The time with fewer working tasks than wanted."""
    needed: int = 0
    """The replicas that the load needs; 0 if the wanted ones are enough."""
    too_few: Span = field(factory=Span)
    """The time with fewer working tasks than wanted or needed."""
    reason: str | None = None
    """The autoscaler's reason for that time."""

    def note(self, now_ms: int) -> None:
        """Update the times after a change."""
        self.out.note(self.wanted > 0 and not self.serving, now_ms)
        self.short.note(len(self.serving) < self.wanted, now_ms)
        self.too_few.note(len(self.serving) < max(self.wanted, self.needed), now_ms)


class OutageLog:
    """The timeline of a simulated cluster, and a `Meter` for each service.

    Both begin with `open`.
    """

    def __init__(self, clock: Clock, view: View) -> None:
        self.events: list[TimelineEvent] = []
        self.left_out = 0
        """The number of events beyond `MAX_EVENTS`."""
        self.serving_changes: list[ServingChange] = []
        self.meters: dict[ServiceId, Meter] = {}
        self._clock, self._view = clock, view
        self._seen: dict[TaskId, Task] = {}
        """The tasks that hosts have held. A task may leave the view before it has stopped."""
        self._dead: set[NodeId] = set()
        self._began_ms: int | None = None

    # --- what is seen -------------------------------------------------------------------------

    def watch(self, host: Host) -> None:
        """Count the working tasks of this host."""
        host.runtime.board.listen(partial(self._look, host))
        for held in host.runtime.board.all():
            self._look(host, held.task_id)

    def open(self) -> None:
        """Begin the timeline now. Earlier events are not part of it."""
        self._began_ms = self._clock.now_ms
        for service_id in self._view.services:
            self._measure(service_id)

    def now_ms(self) -> int:
        """Return the time since `open`."""
        return 0 if self._began_ms is None else self._clock.now_ms - self._began_ms

    def host_died(self, host: Host) -> None:
        """Note that no task on this host works any more."""
        self._dead.add(host.id)
        for held in host.runtime.board.all():
            self._look(host, held.task_id)
        for service_id in self._view.services:
            self._measure(service_id)

    def close(self) -> None:
        """Update all meters a last time."""
        for service_id in self._view.services:
            self._measure(service_id)

    def add(
        self, kind: str, message: str, *, node: str | None = None, service: str | None = None
    ) -> None:
        """Add an event that is not visible in the cluster's state."""
        at_ms = self.now_ms()
        self._add(
            TimelineEvent(at_ms=at_ms, kind=kind, service=service, node=node, message=message)
        )

    def _add(self, event: TimelineEvent) -> None:
        if self._began_ms is None:
            return
        if len(self.events) < MAX_EVENTS:
            self.events.append(event)
        else:
            self.left_out += 1

    def _look(self, host: Host, task_id: TaskId) -> None:
        held = host.runtime.board.look(task_id)
        task = self._view.tasks.get(task_id)
        service_id = held.service_id if held else task.service_id if task else None
        if service_id is None:
            return
        meter = self.meters.setdefault(service_id, Meter())
        is_running = held is not None and held.state is HeldState.RUNNING
        had_served = task_id in meter.serving
        if is_running and host.id not in self._dead and held is not None and held.health in SERVING:
            meter.serving.add(task_id)
        else:
            meter.serving.discard(task_id)
        if task is not None:
            self._seen[task_id] = task
        if had_served != (task_id in meter.serving):
            self._note_serving(host, task_id, is_serving=not had_served)
        self._measure(service_id)

    def _note_serving(self, host: Host, task_id: TaskId, *, is_serving: bool) -> None:
        task, node = self._seen.get(task_id), self._view.nodes.get(host.id)
        if self._began_ms is None or task is None:
            return
        change = ServingChange(
            at_ms=self.now_ms(),
            service=task.service_name,
            slot=slot_name(task, node),
            task=task_id,
            node=node.name if node else None,
            is_serving=is_serving,
        )
        self.serving_changes.append(change)

    def _measure(self, service_id: ServiceId) -> None:
        meter = self.meters.setdefault(service_id, Meter())
        service = self._view.services.get(service_id)
        meter.wanted = 0 if service is None else wanted(self._view, service, self._dead)
        if self._began_ms is not None:
            meter.note(self.now_ms())

    # --- what is committed --------------------------------------------------------------------

    def entry(self, before: View, command: Command, applied: Applied) -> None:
        """Add the events that follow from a committed entry."""
        after = self._view = applied.view
        changed = frozenset(applied.changed)
        for event in events(before, after, changed, self.now_ms()):
            self._add(event)
        for service_id in sorted(_services(before, after, changed)):
            self._measure(service_id)


def wanted(view: View, service: Service, dead: Container[NodeId]) -> int:
    """Return how many tasks of the service should work.

    Completed tasks don't count, nor do those of a global service on dead nodes. A job serves
    nobody, so it can't have an outage.
    """
    if service.spec.mode.is_job:
        return 0
    policy = service.spec.task.restart
    done = sum(
        slot.live is None
        and slot.latest is not None
        and slot.latest.status.state is TaskState.COMPLETE
        and stays_down(slot, policy, service.revision) is not None
        for slot in slots_of(view.tasks_of(service.id))
    )
    if service.spec.mode is Mode.REPLICATED:
        return max(0, service.spec.replicas - done)
    nodes = view.nodes.values()
    ready = (node for node in nodes if node.state is not NodeState.DOWN and node.id not in dead)
    placed = with_main_services(view, service)
    return max(0, sum(belongs_on(placed, node) for node in ready) - done)


def _services(before: View, after: View, changed: frozenset[Key]) -> set[ServiceId]:
    found: set[ServiceId] = set()
    for table, key in changed:
        if table is Table.SERVICES:
            found.add(ServiceId(key))
        elif table is Table.TASKS:
            task = after.tasks.get(TaskId(key)) or before.tasks.get(TaskId(key))
            found |= {task.service_id} if task else set()
        elif table is Table.NODES:
            found |= {s.id for s in after.services.values() if s.spec.mode.is_global}
    return found


# --- rows in words ------------------------------------------------------------------------------


def events(
    before: View, after: View, changed: frozenset[Key], at_ms: int
) -> Iterator[TimelineEvent]:
    """Yield the events that these changed rows stand for: nodes first, then services, rollouts,
    tasks and their traffic."""
    keys = sorted(changed, key=lambda item: (_ORDER.get(item[0], 9), item[1]))
    tasks: list[tuple[Task | None, Task]] = []
    for table, key in keys:
        if table is Table.NODES:
            yield from _node(before.nodes.get(NodeId(key)), after.nodes.get(NodeId(key)), at_ms)
        elif table is Table.SERVICES:
            yield from _service(before, after, ServiceId(key), at_ms)
        elif table is Table.ROLLOUTS:
            yield from _rollout(before, after, ServiceId(key), at_ms)
        elif table is Table.TASKS:
            row = after.tasks.get(TaskId(key))
            if row is not None:
                tasks.append((before.tasks.get(TaskId(key)), row))
    for old, new in sorted(tasks, key=_order):
        for kind, message in _task(old, new):
            node = after.nodes.get(new.node_id) if new.node_id else None
            yield TimelineEvent(
                at_ms=at_ms,
                kind=kind,
                service=new.service_name,
                slot=slot_name(new, node),
                node=node.name if node else None,
                message=message,
            )
    task_ids = (TaskId(key) for table, key in keys if table is Table.TASKS)
    node_ids = (NodeId(key) for table, key in keys if table is Table.NODES)
    for report in traffic_changes(before, after, task_ids, node_ids):
        yield TimelineEvent(
            at_ms=at_ms,
            kind=TRAFFIC if report.gets_traffic else NO_TRAFFIC,
            service=report.service,
            slot=report.name,
            node=report.node,
            message=report.message,
        )


_ORDER = {Table.NODES: 0, Table.SERVICES: 1, Table.ROLLOUTS: 2, Table.TASKS: 3}


def _order(pair: tuple[Task | None, Task]) -> tuple[str, int, bool]:
    """Return a sort key by slot. Within a slot, a task that ended comes before its replacement."""
    task = pair[1]
    return task.service_name, task.slot, not task.status.state.is_terminal


def slot_name(task: Task, node: Node | None) -> str:
    """Return the task's slot as users see it."""
    return f"{task.service_name}.{task.slot or (node.name if node else task.node_id)}"


def _node(before: Node | None, after: Node | None, at_ms: int) -> Iterator[TimelineEvent]:
    if before is None or after is None:
        return  # `SimulatedPools` tells of nodes that come and go
    is_same = before.state is after.state
    if is_same and before.availability is not after.availability:
        message = f"its availability is {after.availability.value}"
        yield TimelineEvent(at_ms=at_ms, kind="node", node=after.name, message=message)
    if not is_same or (after.message and before.message != after.message):
        said = f": {after.message}" if after.message else ""
        message = f"it is {after.state.value}{said}"
        yield TimelineEvent(at_ms=at_ms, kind="node", node=after.name, message=message)


def _service(before: View, after: View, key: ServiceId, at_ms: int) -> Iterator[TimelineEvent]:
    old, new = before.services.get(key), after.services.get(key)
    if new is None and old is not None:
        yield TimelineEvent(
            at_ms=at_ms, kind="service", service=old.spec.name, message="it is removed"
        )
    elif new is not None and old is None:
        replicas = new.spec.replicas
        message = f"it is created with {replicas} {'task' if replicas == 1 else 'tasks'}"
        if new.spec.mode.is_global:
            message = "it is created, with a task on every node that fits"
        yield TimelineEvent(at_ms=at_ms, kind="service", service=new.spec.name, message=message)
    elif new is not None and old is not None and new.spec.replicas != old.spec.replicas:
        if _is_autoscaled(before, after, key):
            return  # `SimulatedAutoscaler` tells its steps, with their reasons
        message = f"it is scaled from {old.spec.replicas} to {new.spec.replicas}"
        yield TimelineEvent(at_ms=at_ms, kind="service", service=new.spec.name, message=message)


def _is_autoscaled(before: View, after: View, key: ServiceId) -> bool:
    row = after.scalings.get(key)
    if row is None or not row.steps or row == before.scalings.get(key):
        return False
    return row.steps[-1].reason is not StepReason.BY_HAND


def _rollout(before: View, after: View, key: ServiceId, at_ms: int) -> Iterator[TimelineEvent]:
    old, new = before.rollouts.get(key), after.rollouts.get(key)
    service = after.services.get(key)
    if new is None or service is None or (old is not None and old.phase is new.phase):
        return
    said = f": {new.message}" if new.message else ""
    message = f"the rollout is {new.phase.value}{said}"
    yield TimelineEvent(at_ms=at_ms, kind="rollout", service=service.spec.name, message=message)


def _task(before: Task | None, after: Task) -> Iterator[tuple[str, str]]:
    status, old = after.status, before.status if before else None
    if after.node_id is not None and (before is None or before.node_id is None):
        yield "placed", ""
    if status.state.is_terminal:
        if old is None or old.state is not status.state:
            is_lost = status.state is TaskState.LOST
            yield status.state.label, "" if is_lost else status.message
        return
    must_stop = after.desired >= DesiredState.SHUTDOWN
    if must_stop and (before is None or before.desired < DesiredState.SHUTDOWN):
        preempted = after.ending is Reason.PREEMPTED
        yield "stopping", "it is preempted by a task of higher priority" if preempted else ""
    if status.state is TaskState.RUNNING and not must_stop:
        if old is None or old.state is not TaskState.RUNNING:
            yield (
                "running",
                "its health is not known yet" if status.health is Health.STARTING else "",
            )
        elif old.health is not status.health:
            yield status.health.value, status.message
    if after.node_id is None and status.message and (old is None or old.message != status.message):
        yield "waiting", status.message
