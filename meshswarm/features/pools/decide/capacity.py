"""Find out how many more nodes the waiting tasks need, and which nodes a pool must keep."""

from collections import Counter
from collections.abc import Iterable, Iterator

from attrs import evolve, frozen

from meshswarm.control.nodes.drain import obstacle
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.filters import granted
from meshswarm.control.scheduling.fit import fits, misfit
from meshswarm.control.scheduling.loads import UNOCCUPIED, Load, Occupied, more_of, with_task
from meshswarm.control.scheduling.max_skew import skew_of
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.schedule import home_of_task
from meshswarm.control.scheduling.sidecars import with_sidecars
from meshswarm.control.scheduling.units import Unit, single
from meshswarm.control.services.slots import Slot
from meshswarm.errors import Conflict
from meshswarm.ids import NodeId
from meshswarm.model.network import DEFAULT_POOL, Wire
from meshswarm.model.node import Availability, Node, NodeDescription, NodeRole, NodeState
from meshswarm.model.node_pool import NodeOffer, NodePool, PoolNode, PoolPhase
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason, Task
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.store.lookups.pools import why_kept
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.topics.pools import StepPool
from meshswarm.store.view import View

_WIRE = Wire(address="192.0.2.1", pool=DEFAULT_POOL, public_key="A" * 43 + "=")
"""A new node is assumed to take part in all networks, until a real node of the pool does not."""


@frozen(kw_only=True)
class Demand:
    """The demand on a pool, from the tasks that fit on no node."""

    tasks: int = 0
    """The tasks that need further nodes, and that such nodes would take."""
    nodes: int = 0
    """How many further nodes these tasks need."""
    services: tuple[str, ...] = ()
    unfit: str = ""
    """Why further nodes would not help a task that waits; empty if there is no such task."""
    is_disappointed: bool = False
    """Whether the pool's offer suits a waiting task, and its real nodes do not."""


@frozen
class _Group:
    """Tasks with the same needs."""

    name: str
    spec: TaskSpec
    tasks: tuple[Task, ...]


def imagined(offer: NodeOffer, name: str) -> Node:
    """Return the row that a new node with this offer would have."""
    return Node(
        id=NodeId(f"new-{name}"),
        name=name,
        role=NodeRole.WORKER,
        labels=offer.labels,
        state=NodeState.READY,
        number=1,
        description=NodeDescription(
            hostname=name,
            os=offer.os,
            arch=offer.arch,
            resources=offer.resources,
            devices=offer.devices,
            runtimes=offer.runtimes,
            wire=_WIRE,
        ),
    )


class FreeCapacity:
    """Answers questions about the free capacity for tasks in one view."""

    def __init__(self, view: View, now_ms: int) -> None:
        self._view, self._now_ms = view, now_ms
        self._state = PassState(view, now_ms)
        self._open = [node for node in view.servers() if _is_open(node)]

    def demand(self, pool: NodePool) -> Demand:
        """Return what the tasks need that fit no present node, and no node that is on its way."""
        groups = self._groups(self._wanting())
        if not groups:
            return Demand()
        coming = {
            node.node_id or node.name: imagined(other.spec.offer, node.name)
            for _, other in sorted(self._view.node_pools.items())
            for node in other.state.nodes
            if node.phase.is_coming
        }
        nodes = [*(node for node in self._open if node.id not in coming), *coming.values()]
        loads: dict[NodeId, Load] = {node.id: self._base_load(node) for node in coming.values()}
        new, sample = imagined(pool.spec.offer, f"{pool.name}-new"), sample_of(self._view, pool)
        with_new = evolve(self._view, nodes=self._view.nodes.set(new.id, new))
        packing = _Packing(PassState(with_new, self._now_ms), nodes, loads)
        present, base, found = len(nodes), self._base_load(new), Demand()
        for group in groups:
            left = packing.place(group, len(group.tasks), stop=present)
            if not left:
                continue
            unit = Unit(tasks=((group.name, group.spec),))
            against = misfit(unit, new, base)
            real = sample and misfit(unit, sample, self._base_load(sample))
            if against is not None:
                found = evolve(found, unfit=f"{group.name} waits, but a new node {against}")
            elif sample is not None and real is not None:
                unfit = f"{group.name} waits, but unlike the pool's offer, {sample.name} {real}"
                found = evolve(found, unfit=unfit, is_disappointed=True)
            elif placed := left - packing.place(group, left, start=present, more=(new, base)):
                services = tuple(dict.fromkeys((*found.services, group.name)))
                found = evolve(found, tasks=found.tasks + placed, services=services)
        return evolve(found, nodes=len(nodes) - present)

    def why_needed(self, node: Node) -> str:
        """Return why the node's tasks cannot all move to other nodes; empty if they can."""
        view = self._view
        if job := job_on(view, node.id):
            return f"it runs the job {job}"
        tasks = [
            task for task in view.tasks_on(node.id) if task.is_live and self._is_placed_alone(task)
        ]
        for task in tasks:
            if against := obstacle(view, Slot(number=task.slot, tasks=(task,))):
                return f"{task.service_name}.{task.slot} stays: {against}"
        if not tasks:
            return ""
        closed = evolve(node, availability=Availability.DRAIN)
        without = PassState(evolve(view, nodes=view.nodes.set(node.id, closed)), self._now_ms)
        without.loads = self._state.loads
        packing = _Packing(without, [other for other in self._open if other.id != node.id], {})
        for group in self._groups(task for task in tasks if not self._has_successor(task)):
            if packing.place(group, len(group.tasks)):
                return f"no other node has capacity for its tasks of {group.name}"
        return ""

    def _wanting(self) -> Iterator[Task]:
        """Yield the tasks that wait for a node, and those that stay on a closed node for lack of
        another."""
        view = self._view
        unplaced = (view.tasks[task_id] for ids in view.unplaced.values() for task_id in ids)
        tasks = [task for task in unplaced if task.status.reason is Reason.NO_SUITABLE_NODE]
        for node in view.nodes.values():
            is_down = node.state is NodeState.DOWN
            if is_down or node.availability is Availability.DRAIN:
                tasks += (
                    task
                    for task in view.tasks_on(node.id)
                    if task.is_live
                    and not self._has_successor(task)
                    and (is_down or not obstacle(view, Slot(number=task.slot, tasks=(task,))))
                )
        for task in filter(self._is_placed_alone, tasks):
            home = home_of_task(self._state, task)
            # A group without data and without tasks can begin on a new node.
            if home is None or not home.is_firm or not (home.places or home.is_own):
                yield task

    def _is_placed_alone(self, task: Task) -> bool:
        """Return whether the scheduler chooses the task's node: it is neither global nor a
        sidecar."""
        return task.slot > 0 and self._view.spec_of(task).task.main_service is None

    def _has_successor(self, task: Task) -> bool:
        if not task.slot:
            return False
        rows = self._state.slots_of(task.service_id).rows_of([task.slot])
        return any(other.is_live and other.node_id != task.node_id for other in rows)

    def _groups(self, tasks: Iterable[Task]) -> list[_Group]:
        """Return the tasks in groups, the largest reservations first."""
        alike: dict[tuple[str, int], list[Task]] = {}
        for task in tasks:
            alike.setdefault((task.service_name, task.revision), []).append(task)
        view = self._view
        groups = [
            _Group(name, with_sidecars(view, name, view.spec_of(rows[0]).task), tuple(rows))
            for (name, _), rows in sorted(alike.items())
        ]
        return sorted(groups, key=_size, reverse=True)

    def _base_load(self, node: Node) -> Occupied:
        """Return the load that global services would put on the node if it were empty."""
        load = UNOCCUPIED
        for service in self._view.sorted_services():
            spec, name = service.spec.task, service.spec.name
            is_standing = service.spec.mode.is_global and service.id not in self._view.runs
            if is_standing and fits(Unit(tasks=((name, spec),)), node, load):
                load = with_task(load, more_of(spec, name), granted(node, spec, load))
        return load


def sample_of(view: View, pool: NodePool) -> Node | None:
    """Return the pool's newest open node that was added with the present settings."""
    nodes = [
        view.nodes[node.node_id]
        for node in pool.state.nodes
        if node.phase is PoolPhase.RUNNING
        and node.node_id is not None
        and node.node_id in view.nodes
        and node.node_id in view.members
        and view.members[node.node_id].since_ms >= pool.updated_at_ms
    ]
    return next((node for node in reversed(nodes) if _is_open(node)), None)


class _Packing:
    """Puts tasks on the first node where they fit, and counts their load."""

    def __init__(self, state: PassState, nodes: list[Node], loads: dict[NodeId, Load]) -> None:
        self._state, self._nodes, self._loads = state, nodes, loads
        self._placed: dict[str, Counter[int]] = {}
        """For each service, how many tasks each position in `nodes` got."""

    def place(
        self,
        group: _Group,
        count: int,
        *,
        start: int = 0,
        stop: int | None = None,
        more: tuple[Node, Load] | None = None,
    ) -> int:
        """Place `count` tasks on the nodes from `start` to `stop`, and return how many are left.

        Copies of the node in `more` are added as long as they take tasks.
        """
        spec, name, weight = group.spec, group.name, more_of(group.spec, group.name)
        skew = skew_of(self._state, spec, name, [task.id for task in group.tasks])
        placed = self._placed.setdefault(name, Counter())
        if skew is not None:
            for known in placed.elements():
                skew.note(self._nodes[known])
        unit = single(self._state.view, name, spec, {task.slot for task in group.tasks})
        position, occupancy = start, Occupancy(self._state, unit)
        while count:
            if position >= (len(self._nodes) if stop is None else stop):
                if more is None or (skew is not None and skew.against(more[0])):
                    break
                self._nodes.append(evolve(more[0], id=NodeId(f"new-{position}")))
                self._loads[self._nodes[-1].id] = more[1]
            node = self._nodes[position]
            of_tasks = self._loads.get(node.id) or self._state.load_of(node.id)
            load = occupancy.with_claims_on(node.id, of_tasks)
            if not fits(unit, node, load) or (skew is not None and skew.against(node)):
                position += 1
                continue
            self._loads[node.id] = of_tasks.plus(weight, granted(node, spec, load))
            placed[position] += 1
            count -= 1
            if skew is not None:  # a zone that was too full may take a task now
                skew.note(node)
                position = start
        return count


def _is_open(node: Node) -> bool:
    return node.state is NodeState.READY and node.availability is Availability.ACTIVE


def _size(group: _Group) -> tuple[int, int]:
    return group.spec.reservations.memory_bytes, group.spec.reservations.nano_cpus


# --- the nodes that a pool must keep --------------------------------------------------------------
# The store refuses some steps too, but its rules cannot grow: a log must replay as it was applied.
# So further rules belong here, and the leader checks them before it proposes a step.


def why_node_stays(view: View, node_id: NodeId) -> str:
    """Return what the cluster would lose with this node, apart from capacity; empty if nothing."""
    node = view.nodes.get(node_id)
    held = node and (
        _backups_on(view, node) or _last_image_on(view, node) or _volume_group_on(view, node)
    )
    return held or why_kept(view, node_id)


def job_on(view: View, node_id: NodeId) -> str:
    """Return the name of a job that runs on the node; empty if none does."""
    tasks = view.tasks_on(node_id)
    return next(
        (task.service_name for task in tasks if task.is_live and task.service_id in view.runs), ""
    )


def check_step(view: View, step: StepPool) -> None:
    """Raise `Conflict` if the step, decided on an older view, gives up a node that has to stay."""
    pool = view.node_pools.get(step.name)
    before = {member.name: member for member in pool.state.nodes} if pool else {}
    for node in step.state.nodes:
        old = before.get(node.name)
        if old is not None and old.phase is not node.phase:
            _check_move(view, old, node.phase)


def _check_move(view: View, member: PoolNode, phase: PoolPhase) -> None:
    node = view.nodes.get(member.node_id) if member.node_id else None
    if node is None or phase not in (PoolPhase.DRAINING, PoolPhase.REMOVING):
        return
    if why := why_node_stays(view, node.id):
        raise Conflict(f"{member.name} has to stay: {why}")
    if phase is PoolPhase.DRAINING:
        if job := job_on(view, node.id):
            raise Conflict(f"{member.name} has to stay: it runs the job {job}")
    elif (
        _is_up(node) and not member.phase.is_coming and node.availability is not Availability.DRAIN
    ):
        raise Conflict(f"{member.name} is {node.state.value}, and not drained")


def _backups_on(view: View, node: Node) -> str:
    for backup in _backups(view):
        if node.name == (backup.to or backup.node):
            return f"it keeps the backups of {backup.volume}"
        if node.name == backup.node:
            return f"the backups of {backup.volume} are made from it"
    return ""


def _volume_group_on(view: View, node: Node) -> str:
    rows = (row for row in sorted_groups(view) if row.primary == node.id or row.standby(node.id))
    return next((f"it has {row.title} or its standby copy" for row in rows if row.names), "")


def _backups(view: View) -> list[BackupSpec]:
    """Return the scheduled backups, and those under way, whose job may have changed since."""
    specs = [job.spec.service for job in view.jobs.values()]
    running = (service_id for service_id, run in view.runs.items() if not run.phase.is_over)
    specs += (
        view.services[service_id].spec for service_id in running if service_id in view.services
    )
    return [spec.backup for spec in specs if spec.backup is not None]


def _last_image_on(view: View, node: Node) -> str:
    for image in view.images.values():
        others = (view.nodes.get(node_id) for node_id in image.nodes if node_id != node.id)
        if node.id in image.nodes and not any(map(_is_up, others)):
            return f"no other node that is up has the image {image.title}"
    return ""


def _is_up(node: Node | None) -> bool:
    return node is not None and node.state is not NodeState.DOWN
