"""Plan which tasks to move after nodes have joined or returned.

Two kinds of moves are planned. The first evens out a service that has at least two more tasks on
one node, or with one label value, than on another. The second moves a task to a node that will then
be less used than the task's old node is now, without making the service less even.

The first kind reduces the unevenness of services; the second keeps that, and reduces the unevenness
of nodes. So repeated plans come to an end. The scheduler ranks nodes in the same way, so it puts
successors where the plan says, or on an even better node.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from attrs import frozen

from meshswarm.control.colocation.groups import group_of
from meshswarm.control.nodes.drain import is_leaving, is_misplaced, runs_alone, shunned_by
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.filters import filters_by_load, suits, value_of
from meshswarm.control.scheduling.fit import fits
from meshswarm.control.scheduling.loads import More, Occupied, more_of, with_task
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.score import MEMORY_BYTES, NANO_CPUS, WHOLE
from meshswarm.control.scheduling.sidecars import sidecars_of
from meshswarm.control.scheduling.units import Unit
from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.host_data import data_paths
from meshswarm.model.node import Node, NodeState
from meshswarm.model.placement import Strategy
from meshswarm.model.service import Mode, RestartCondition, Service
from meshswarm.model.task import Task
from meshswarm.store.commands import MoveTasks
from meshswarm.store.view import View

MOST_SHIFTS = 500
"""How many moves one plan has; the next plan has the rest."""

CALM_MS = 30_000
"""How long all nodes must have been ready before tasks move to them automatically."""

EVERY_MS, SERVICES_LOOKED_AT, MOST_UNASKED = 2_000, 50, 10
"""Limits of automatic moves. Every `EVERY_MS`, `SERVICES_LOOKED_AT` services are looked at, and
`MOST_UNASKED` tasks are moved at most. The next moves wait until all of these are done."""


@frozen(kw_only=True)
class Shift:
    """A planned move of one task."""

    task_id: TaskId
    service: str
    slot: int
    source: NodeId
    target: NodeId


def plan(
    view: View, now_ms: int, service_ids: Iterable[ServiceId] | None = None
) -> tuple[Shift, ...]:
    """Return the moves that even out these services (None: all), in order.

    Skip services that are being rolled out or have an unhealthy task. Also skip services that use
    another strategy than spread, may not run a task twice (`stop_after`), have volumes on their
    nodes, or run beside another service.
    """
    state = PassState(view, now_ms)
    chosen = sorted(view.services if service_ids is None else service_ids)
    services = [view.services[i] for i in chosen if i in view.services]
    boards = [board for service in services if (board := _board(state, service)) is not None]
    found: list[Shift] = []
    loads = _Loads(state)
    for uneven in (_Board.uneven, _Board.lighter):
        for board in boards:
            while len(found) < MOST_SHIFTS and (pair := uneven(board, loads)) is not None:
                found.append(board.shift(loads, *pair))
    return tuple(found)


def _board(state: PassState, service: Service) -> _Board | None:
    """Return the service's tasks by node; None if the service must not be moved now."""
    view, spec = state.view, service.spec.task
    rollout = view.rollouts.get(service.id)
    is_rolled_out = rollout is not None and (rollout.phase.is_active or rollout.phase.is_paused)
    can_move = spec.restart.condition is not RestartCondition.NONE
    if service.spec.mode is not Mode.REPLICATED or is_rolled_out or not can_move:
        return None
    if spec.placement.strategy is not Strategy.SPREAD or runs_alone(service, spec):
        return None
    if spec.main_service is not None or sidecars_of(view, service.spec.name):
        return None  # a move interrupts all tasks that run beside each other
    tasks = [task for task in view.tasks_of(service.id) if not task.status.state.is_terminal]
    if volumes_of(spec) or data_paths(service.spec) or group_of(view, service):
        return None
    if any(task.status.has_unnamed_volumes for task in tasks):
        return None
    is_settled = all(
        task.is_live and task.is_healthy and not is_leaving(view, task) for task in tasks
    )
    if not is_settled or len(tasks) != service.spec.replicas:
        return None
    suited = suits(spec)
    targets = {n.id for n in state.candidates(spec) if suited is None or suited(n)}
    targets -= shunned_by(state, service)
    return _Board(service, tasks, view.nodes, frozenset(targets))


def used_of(node: Node, nano_cpus: int, memory_bytes: int) -> int:
    """Return the share of the node that these amounts take, as the scheduler's spread strategy
    weighs it.

    The share is rounded, so add up amounts before the call, not results.
    """
    has = node.description.resources
    cpus = nano_cpus * WHOLE // (has.nano_cpus or NANO_CPUS)
    return cpus + memory_bytes * WHOLE // (has.memory_bytes or MEMORY_BYTES)


def is_calm(view: View, now_ms: int, calm_ms: int = CALM_MS) -> bool:
    """Return whether tasks may be moved automatically now.

    Nothing must be moving already, and every node that is not down must have been ready for
    `calm_ms`: a node that comes and goes is not worth a move.
    """
    leaving = (view.tasks[task_id] for ids in view.leaving.values() for task_id in ids)
    if not all(is_misplaced(view, task) for task in leaving):
        return False
    return all(
        node.state is NodeState.DOWN
        or (node.state is NodeState.READY and node.since_ms <= now_ms - calm_ms)
        for node in view.nodes.values()
    )


class Rounds:
    """Chooses the services that a leader evens out automatically: a few at a time, while no task
    moves and no node comes or goes.

    A new leader starts with the first services again.
    """

    def __init__(self, calm_ms: int = CALM_MS) -> None:
        self._calm_ms = calm_ms
        self._left: list[ServiceId] = []
        self._next_ms = 0

    def next(self, view: View, now_ms: int, clock_ms: int) -> MoveTasks | None:
        """Return the command to move tasks now; None if nothing should move.

        `now_ms` is log time, `clock_ms` comes from any monotonic clock.
        """
        if clock_ms < self._next_ms or not is_calm(view, now_ms, self._calm_ms):
            return None
        self._next_ms = clock_ms + EVERY_MS
        if not self._left:
            self._left = sorted(view.services, reverse=True)
        taken = [self._left.pop() for _ in range(min(SERVICES_LOOKED_AT, len(self._left)))]
        shifts = plan(view, now_ms, taken)[:MOST_UNASKED]
        return MoveTasks(task_ids=tuple(shift.task_id for shift in shifts)) if shifts else None


class _Loads:
    """The nodes' loads as the plan changes them."""

    def __init__(self, state: PassState) -> None:
        self._state = state
        self._occupancy = Occupancy(state, Unit())
        self._changed: dict[NodeId, Occupied] = {}
        self._less: dict[NodeId, tuple[int, int]] = {}

    def of(self, node_id: NodeId) -> Occupied:
        """Return the node's load with the tasks that move there.

        Tasks that leave still count, since they run until their successors have started.
        """
        return self._changed.get(node_id) or self._occupancy.of(node_id)

    def used(self, node_id: NodeId, more: More | None = None) -> int:
        """Return how much of the node is used after all planned moves, plus one `more` if given."""
        load, (nano_cpus, memory_bytes) = self.of(node_id), self._less.get(node_id, (0, 0))
        return used_of(
            self._state.view.nodes[node_id],
            load.weighed_nano_cpus - nano_cpus + (more.weighed_nano_cpus if more else 0),
            load.weighed_memory_bytes - memory_bytes + (more.weighed_memory_bytes if more else 0),
        )

    def note(self, more: More, source: NodeId, target: NodeId) -> None:
        """Note that one such task moves from `source` to `target`."""
        nano_cpus, memory_bytes = self._less.get(source, (0, 0))
        self._less[source] = (
            nano_cpus + more.weighed_nano_cpus,
            memory_bytes + more.weighed_memory_bytes,
        )
        self._changed[target] = with_task(self.of(target), more)


class _Board:
    """One service's tasks by node, and the nodes that may take more."""

    def __init__(
        self,
        service: Service,
        tasks: Sequence[Task],
        nodes: Mapping[NodeId, Node],
        suited: Collection[NodeId],
    ) -> None:
        self._service, self._nodes = service, nodes
        self._more = more_of(service.spec.task, service.spec.name)
        self._movable: dict[NodeId, list[Task]] = {}
        self._counts: Counter[NodeId] = Counter()
        for task in sorted(tasks, key=lambda task: task.slot):
            if task.node_id in nodes and task.node_id is not None:
                self._movable.setdefault(task.node_id, []).append(task)
                self._counts[task.node_id] += 1
        values = [value_of(label) for label in service.spec.task.placement.spread_over]
        shown = set(suited) | set(self._counts)
        self._paths = {i: tuple(value(nodes[i]) for value in values) for i in sorted(shown)}
        self._suited = suited
        self._depth = len(values)

    def uneven(self, loads: _Loads) -> tuple[NodeId, NodeId] | None:
        """Return source and target of a move that makes the service more even; None if there is
        none."""
        for depth in range(self._depth + 1):
            for group in self._groups(depth):
                pair = self._pair(loads, depth, group, least=2)
                if pair is not None:
                    return pair
        return None

    def lighter(self, loads: _Loads) -> tuple[NodeId, NodeId] | None:
        """Return source and target of a move that only makes the nodes' use more even; None if
        there is none."""
        for group in self._groups(self._depth):
            pair = self._pair(loads, self._depth, group, least=1)
            if pair is not None:
                return pair
        return None

    def shift(self, loads: _Loads, source: NodeId, target: NodeId) -> Shift:
        """Note and return the move of a task: the one in the highest slot on the source."""
        task = self._movable[source].pop()
        self._counts[source] -= 1
        self._counts[target] += 1
        loads.note(self._more, source, target)
        return Shift(
            task_id=task.id,
            service=self._service.spec.name,
            slot=task.slot,
            source=source,
            target=target,
        )

    def _groups(self, depth: int) -> list[list[NodeId]]:
        """Return the nodes in groups that have the same values for the first `depth` labels."""
        found: dict[tuple[str, ...], list[NodeId]] = {}
        for node_id, path in self._paths.items():
            found.setdefault(path[:depth], []).append(node_id)
        return [found[key] for key in sorted(found)]

    def _pair(
        self, loads: _Loads, depth: int, group: list[NodeId], least: int
    ) -> tuple[NodeId, NodeId] | None:
        """Return the fullest node of the group that may lose a task, and the emptiest that may get
        one.

        Tasks are counted by label value, or by node at the last depth. The numbers must differ by
        at least `least`. If they differ by 1, the target must also end up less used than the source
        is now.
        """
        counted: Counter[object] = Counter()
        for node_id in group:
            counted[self._branch(node_id, depth)] += self._counts[node_id]
        sources = [i for i in group if self._movable.get(i)]
        sources.sort(
            key=lambda i: (-counted[self._branch(i, depth)], -self._counts[i], -loads.used(i), i)
        )
        targets = [i for i in group if i in self._suited]
        targets.sort(
            key=lambda i: (counted[self._branch(i, depth)], self._counts[i], loads.used(i), i)
        )
        for source in sources[:1]:
            for target in targets:
                gap = counted[self._branch(source, depth)] - counted[self._branch(target, depth)]
                if gap < least:
                    return None
                if gap == 1 and loads.used(target, self._more) >= loads.used(source):
                    continue
                if self._takes(loads, target):
                    return source, target
        return None

    def _branch(self, node_id: NodeId, depth: int) -> object:
        return self._paths[node_id][depth] if depth < self._depth else node_id

    def _takes(self, loads: _Loads, node_id: NodeId) -> bool:
        spec, name = self._service.spec.task, self._service.spec.name
        unit = Unit(tasks=((name, spec),))
        if not fits(unit, self._nodes[node_id], loads.of(node_id), filters_by_load(spec)):
            return False
        return not spec.placement.max_skew or not self._depth or self._stays_even(node_id)

    def _stays_even(self, node_id: NodeId) -> bool:
        """Return whether one more task on the node keeps to `max_skew`.

        As in the scheduler, the task that leaves still counts where it is.
        """
        tasks = Counter(
            dict.fromkeys((self._paths[other_node_id][0] for other_node_id in self._suited), 0)
        )
        for other, path in self._paths.items():
            if path[0] in tasks:
                tasks[path[0]] += self._counts[other]
        most = self._service.spec.task.placement.max_skew
        return tasks[self._paths[node_id][0]] + 1 - min(tasks.values()) <= most
