"""Count the resources that tasks take on each node, and cache the result from pass to pass.

A node's load depends only on its tasks' rows. So only changed rows are counted again, and the cost
of a pass does not grow with the number of tasks on a node.
"""

from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Sequence
from functools import reduce
from typing import NewType

from attrs import asdict, evolve, frozen

from meshswarm.ids import NodeId, TaskId
from meshswarm.model.network import Port, Protocol
from meshswarm.model.resources import DeviceGrant
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import DesiredState, Task, TaskState
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import Key, Table, View

ASSUMED_NANO_CPUS = 100_000_000
ASSUMED_MEMORY_BYTES = 128 << 20
"""The least that a task is assumed to use. A task without reservations uses something too, and
nobody knows how much."""

SharedPort = tuple[int, Protocol, str]
"""An ingress port: its published number, its protocol, and the full name of its service."""


@frozen(kw_only=True)
class Load:
    """The resources that the tasks on a node take, including tasks that are still stopping."""

    tasks: int = 0
    nano_cpus: int = 0
    """Reserved CPU time: 1e9 is one core."""
    memory_bytes: int = 0
    """Reserved memory."""
    weighed_nano_cpus: int = 0
    """Reserved CPU time, but at least `ASSUMED_NANO_CPUS` for each task."""
    weighed_memory_bytes: int = 0
    """Reserved memory, but at least `ASSUMED_MEMORY_BYTES` for each task."""
    ports: tuple[Port, ...] = ()
    """Ports of the node that single tasks take by a fixed number."""
    ingress: Map[SharedPort, int] = Map()
    """Number of tasks by each port that they share with the other tasks of their service."""
    services: Map[str, int] = Map()
    """Number of tasks by the name of their service."""
    stopping: Map[str, int] = Map()
    """Number of tasks that are stopping, by the name of their service."""
    shunned: frozenset[str] = frozenset()
    """Services that a task on the node must be apart from."""
    devices: tuple[DeviceGrant, ...] = ()

    def plus(self, more: More, devices: tuple[DeviceGrant, ...] = (), times: int = 1) -> Load:
        """Return the load with `times` more tasks of this kind."""
        name = more.name
        return Load(
            tasks=self.tasks + times,
            nano_cpus=self.nano_cpus + times * more.nano_cpus,
            memory_bytes=self.memory_bytes + times * more.memory_bytes,
            weighed_nano_cpus=self.weighed_nano_cpus + times * more.weighed_nano_cpus,
            weighed_memory_bytes=self.weighed_memory_bytes + times * more.weighed_memory_bytes,
            ports=self.ports + times * more.ports if more.ports else self.ports,
            ingress=_sum(self.ingress, more.ingress, times) if more.ingress else self.ingress,
            services=self.services.set(name, self.services.get(name, 0) + times),
            stopping=self.stopping,
            shunned=self.shunned | more.shunned if more.shunned else self.shunned,
            devices=self.devices + devices if devices else self.devices,
        )

    def and_of(self, more: Load) -> Load:
        """Return this load and the other one together."""
        return Load(
            tasks=self.tasks + more.tasks,
            nano_cpus=self.nano_cpus + more.nano_cpus,
            memory_bytes=self.memory_bytes + more.memory_bytes,
            weighed_nano_cpus=self.weighed_nano_cpus + more.weighed_nano_cpus,
            weighed_memory_bytes=self.weighed_memory_bytes + more.weighed_memory_bytes,
            ports=self.ports + more.ports,
            ingress=_sum(self.ingress, more.ingress),
            services=_sum(self.services, more.services),
            stopping=_sum(self.stopping, more.stopping),
            shunned=self.shunned | more.shunned,
            devices=self.devices + more.devices,
        )

    def minus(self, part: Load) -> Load | None:
        """Return the load without a part of it.

        The result is None if the part must be apart from some services: the rest may have the same
        rule.
        """
        if part.shunned:
            return None
        return Load(
            tasks=self.tasks - part.tasks,
            nano_cpus=self.nano_cpus - part.nano_cpus,
            memory_bytes=self.memory_bytes - part.memory_bytes,
            weighed_nano_cpus=self.weighed_nano_cpus - part.weighed_nano_cpus,
            weighed_memory_bytes=self.weighed_memory_bytes - part.weighed_memory_bytes,
            ports=_rest(self.ports, part.ports),
            ingress=_sum(self.ingress, part.ingress, -1),
            services=_sum(self.services, part.services, -1),
            stopping=_sum(self.stopping, part.stopping, -1),
            shunned=self.shunned,
            devices=_rest(self.devices, part.devices),
        )

    def claiming(self, more: More, devices: tuple[DeviceGrant, ...] = ()) -> Load:
        """Return the load with the capacity for one more task, which no score or spread counts."""
        weightless = evolve(more, weighed_nano_cpus=0, weighed_memory_bytes=0)
        return evolve(self.plus(weightless, devices), tasks=self.tasks).with_one_stopping(more.name)

    def with_one_stopping(self, name: str, times: int = 1) -> Load:
        """Return the load with one more stopping task of the named service; with -1, one less."""
        return evolve(self, stopping=_sum(self.stopping, Map({name: 1}), times))

    def live_of(self, name: str) -> int:
        """Return how many tasks of the named service are there and not stopping."""
        return self.services.get(name, 0) - self.stopping.get(name, 0)


@frozen
class Claim:
    """Capacity of a node that counts as taken, for tasks that cannot start there yet."""

    claimant: str
    """The name of the service. The claim has its priority."""
    purpose: str
    load: Load
    slots: frozenset[tuple[str, str]] = frozenset()
    until_ms: int | None = None


@frozen(kw_only=True)
class ClaimedLoad(Load):
    """The load of a node's tasks together with some claims."""

    of_tasks: Load
    claims: Sequence[Claim]


Occupied = NewType("Occupied", Load)
"""A node's load with the claims that count. `fit` takes no other, so no caller can forget them."""

UNOCCUPIED = Occupied(Load())
"""The load by which to ask whether a node could ever take a unit."""


def with_task(load: Occupied, more: More, devices: tuple[DeviceGrant, ...] = ()) -> Occupied:
    """Return the load with one more task."""
    return Occupied(load.plus(more, devices))


def with_claims(load: Load, claims: Sequence[Claim]) -> Occupied:
    """Return the load together with these claims."""
    if not claims:
        return Occupied(load)
    total = reduce(Load.and_of, (claim.load for claim in claims), load)
    return Occupied(ClaimedLoad(**asdict(total, recurse=False), of_tasks=load, claims=claims))


def _sum[T](counts: Map[T, int], others: Map[T, int], times: int = 1) -> Map[T, int]:
    """Return the counts with the others added `times` times (-1 subtracts), without zeros."""
    for name, count in others.items():
        total = counts.get(name, 0) + times * count
        counts = counts.set(name, total) if total else counts.delete(name)
    return counts


def _rest[T](things: tuple[T, ...], gone: tuple[T, ...]) -> tuple[T, ...]:
    """Return the things without those in `gone`, each of which takes away one equal thing."""
    if not gone:
        return things
    left = list(things)
    for thing in gone:
        left.remove(thing)
    return tuple(left)


@frozen(kw_only=True)
class More:
    """The load that each task of one kind adds to a node, except for its devices."""

    name: str
    nano_cpus: int
    memory_bytes: int
    weighed_nano_cpus: int
    weighed_memory_bytes: int
    ports: tuple[Port, ...]
    ingress: Map[SharedPort, int]
    shunned: frozenset[str]


def more_of(spec: TaskSpec, name: str) -> More:
    """Return the load that one task of the named service adds to a node."""
    reserved = spec.reservations
    return More(
        name=name,
        nano_cpus=reserved.nano_cpus,
        memory_bytes=reserved.memory_bytes,
        weighed_nano_cpus=max(reserved.nano_cpus, ASSUMED_NANO_CPUS),
        weighed_memory_bytes=max(reserved.memory_bytes, ASSUMED_MEMORY_BYTES),
        ports=fixed_ports(spec),
        ingress=_shared_ports(spec, name),
        shunned=shunned_by(spec),
    )


def fixed_ports(spec: TaskSpec) -> tuple[Port, ...]:
    """Return the ports of the node that the task takes for itself alone."""
    return tuple(
        port if number == port.published else evolve(port, published=number)
        for port in spec.ports
        if (number := spec.host_port(port))
    )


def needed_ports(spec: TaskSpec) -> frozenset[tuple[int, Protocol]]:
    """Return the ports of a node that the task needs, alone or with its service."""
    ports = (*spec.ports, *fixed_ports(spec))
    return frozenset((port.published, port.protocol) for port in ports if port.published)


def _shared_ports(spec: TaskSpec, name: str) -> Map[SharedPort, int]:
    return Map({(port.published, port.protocol, name): 1 for port in spec.ports if port.is_ingress})


def shunned_by(spec: TaskSpec) -> frozenset[str]:
    """Return the services that the task must be apart from."""
    rules = spec.placement.affinities
    return frozenset(rule.service for rule in rules if rule.is_apart and rule.is_required)


class Loads:
    """A cache of the nodes' loads in one view. It follows later views by their changed rows."""

    def __init__(self) -> None:
        self._view = View()
        """The view from which the loads were counted."""
        self._loads: dict[NodeId, Load] = {}

    def note_changes(self, view: View, changed: frozenset[Key] | None) -> None:
        """Note that a newer view has replaced the last one, and which rows may differ (None:
        all)."""
        before, self._view = self._view, view
        if changed is None or not self._loads:
            self._loads.clear()
            return
        for node_id, task_ids in by_node(before, view, changed).items():
            known = self._loads.pop(node_id, None)
            if known is not None and (load := followed(known, before, view, task_ids)) is not None:
                self._loads[node_id] = load

    def of(self, view: View, node_id: NodeId) -> Load:
        """Return the node's load. A view that was not noted empties the cache."""
        if view.tasks is not self._view.tasks:
            self.note_changes(view, None)
        if node_id not in self._loads:
            self._loads[node_id] = load_of(view, node_id)
        return self._loads[node_id]


def by_node(before: View, view: View, changed: Iterable[Key]) -> dict[NodeId, set[TaskId]]:
    """Return the tasks that have changed since the view `before`, by their nodes."""
    found: dict[NodeId, set[TaskId]] = {}
    for table, name in changed:
        if table is Table.TASKS:
            task = view.tasks.get(TaskId(name))
            task = task if task and task.node_id else before.tasks.get(TaskId(name))
            if task is not None and task.node_id is not None:
                found.setdefault(task.node_id, set()).add(task.id)
    return found


def followed(load: Load, before: View, view: View, task_ids: Iterable[TaskId]) -> Load | None:
    """Return a node's load in the view, or None if all its tasks must be counted again.

    `load` is its load in the view `before`. Only the tasks in `task_ids` have changed since.
    """
    gone: list[Task] = []
    new: list[Task] = []
    for task_id in sorted(task_ids):
        old, task = _if_counted(before.tasks.get(task_id)), _if_counted(view.tasks.get(task_id))
        if old is None or task is None or _weight(old) != _weight(task):
            gone += [] if old is None else [old]
            new += [] if task is None else [task]
    if any(task.revision not in view.revisions.get(task.service_id, ()) for task in gone):
        return None  # nobody knows any more what these tasks took
    rest = load.minus(_counted(view, gone)) if gone else load
    return rest.and_of(_counted(view, new)) if rest is not None and new else rest


def _if_counted(task: Task | None) -> Task | None:
    """Return the task if it adds to the load of a node."""
    if task is None or task.node_id is None or task.status.state >= TaskState.COMPLETE:
        return None
    return task


def _weight(task: Task) -> tuple[int, bool]:
    """Return the facts in a counted task's row that can change its node's load."""
    return (task.revision, task.desired > DesiredState.RUNNING)


def part_of(view: View, node_id: NodeId, task_ids: Collection[TaskId]) -> Load:
    """Return the load of those of these tasks that are on the node."""
    here = view.tasks_by_node.get(node_id, ())
    return _counted(
        view, [view.tasks[task_id] for task_id in frozenset(task_ids) if task_id in here]
    )


def load_of(view: View, node_id: NodeId, *, without: Container[TaskId] = ()) -> Load:
    """Return the load of the node's tasks, except for those in `without`."""
    ids = view.tasks_by_node.get(node_id, ())
    return _counted(view, (view.tasks[task_id] for task_id in ids if task_id not in without))


def _counted(view: View, rows: Iterable[Task]) -> Load:
    """Return the load of these tasks; ended ones do not count."""
    over, wanted = int(TaskState.COMPLETE), int(DesiredState.RUNNING)
    tasks = cpus = memory = weighed_cpus = weighed_memory = 0
    ports: tuple[Port, ...] = ()
    ingress: Map[SharedPort, int] = Map()
    services: defaultdict[str, int] = defaultdict(int)
    stopping: defaultdict[str, int] = defaultdict(int)
    shunned: frozenset[str] = frozenset()
    devices: tuple[DeviceGrant, ...] = ()
    for task in rows:
        if task.status.state >= over:
            continue
        spec = view.spec_of(task).task
        reserved = spec.reservations
        tasks += 1
        cpus += reserved.nano_cpus
        memory += reserved.memory_bytes
        weighed_cpus += max(reserved.nano_cpus, ASSUMED_NANO_CPUS)
        weighed_memory += max(reserved.memory_bytes, ASSUMED_MEMORY_BYTES)
        services[task.service_name] += 1
        if task.desired > wanted:
            stopping[task.service_name] += 1
        if spec.ports:
            ports += fixed_ports(spec)
            ingress = _sum(ingress, _shared_ports(spec, task.service_name))
        if spec.placement.affinities:
            shunned |= shunned_by(spec)
        devices += task.devices
    return Load(
        tasks=tasks,
        nano_cpus=cpus,
        memory_bytes=memory,
        weighed_nano_cpus=weighed_cpus,
        weighed_memory_bytes=weighed_memory,
        ports=ports,
        ingress=ingress,
        services=Map(services),
        stopping=Map(stopping),
        shunned=shunned,
        devices=devices,
    )
