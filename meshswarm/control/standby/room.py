"""Find out whether a node has room for the tasks of a volume set.

*Room* is what other tasks can take away: CPUs, memory, devices and ports, and the absence of tasks
that must run apart. A standby reserves nothing, so its node may fill up. While the owner serves,
all tasks of the set must fit. Otherwise one service with a standby is enough, since some tasks are
better than none.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from functools import reduce

from attrs import evolve, frozen

from meshswarm.control.scheduling import filters
from meshswarm.control.scheduling.followers import anchors_of, followers_of
from meshswarm.control.scheduling.loads import Load, load_of, more_of
from meshswarm.control.scheduling.preempt import budget_of, lesser
from meshswarm.control.scheduling.priorities import inherited, priority_of
from meshswarm.control.services.fallback_spec import fallback_spec, needs_more
from meshswarm.control.services.restart import stays_down
from meshswarm.control.services.slots import is_halted, slots_of
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.node import Node, NodeState
from meshswarm.model.placement import Placement
from meshswarm.model.resources import Resources
from meshswarm.model.service import RestartCondition, Service, TaskSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.standby import CopyState, VolumeSet
from meshswarm.model.task import Reason, Task
from meshswarm.store.lookups.standby import just_arrived, members_of, needs_room, sorted_sets
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.lookups.volume_transfers import tasks_beside, tasks_using
from meshswarm.store.view import View

CROWDED = "it had no room for the tasks"
"""The cause of a move away from a full owner."""

BY_SUM = (filters.has_cpus, filters.has_memory, filters.has_devices)
BY_TASK = (filters.has_ports, filters.keeps_company, filters.is_let_in)


@frozen
class Demand:
    """Tasks of a set that are to start on one node."""

    tasks: tuple[tuple[str, TaskSpec], ...] = ()
    """The name of each task's service, and the task's spec."""
    priority: int = 0
    """Tasks with a smaller priority make way."""
    spared: frozenset[str] = frozenset()
    """The names of services that make no way, whatever their present priority."""


def lack_of_room(view: View, row: VolumeSet, node_id: NodeId) -> str:
    """Return what another node lacks for the set's tasks, as a clause; "" if they fit."""
    if not needs_room(view, row):
        return ""
    others = _arriving(view, node_id, row)
    if _must_fit_whole(view, row):
        earlier = [_unplaced(view, node_id, demand_on(view, x, node_id)) for x in others]
        whole = _all_tasks(view, row)
        if _leaves_tasks_running(view, row):
            whole = evolve(whole, spared=frozenset(view.service_ids))
        if lack := _lack(view, row, node_id, whole, earlier):
            return lack
    return _lack_for_essentials(view, row, node_id, _least_of(view, others, node_id))


def _arriving(view: View, node_id: NodeId, but: VolumeSet) -> list[VolumeSet]:
    return [x for x in sorted_sets(view) if x.id != but.id and _arrives(view, x, node_id)]


def _least_of(view: View, rows: Iterable[VolumeSet], node_id: NodeId) -> list[Demand]:
    """Return the essential tasks of each set that the node has yet to get."""
    least = (_first_fitting(view, x, node_id, _essentials(view, x)) for x in rows)
    return [_unplaced(view, node_id, one) for one in least]


def least_demand_on(
    view: View, row: VolumeSet, node_id: NodeId, earlier: Iterable[Demand]
) -> Demand | None:
    """Return the essential tasks of a stranded set, if it could move to the node; else None.

    Arriving sets and the `earlier` demands come first. Other tasks count as making way only if the
    node has a whole copy, since they do not stop before the move.
    """
    if lack_on_owner(view, row) and lack_of_room(view, row, node_id):
        return None
    first = [*_least_of(view, _arriving(view, node_id, row), node_id), *earlier]
    is_whole = any(x.node_id == node_id and x.state is CopyState.WHOLE for x in row.standbys)
    spared = frozenset(() if is_whole else view.service_ids)
    demands = (evolve(one, spared=spared) for one in _essentials(view, row))
    return next((one for one in demands if not _lack(view, row, node_id, one, first)), None)


def is_stranded(view: View, row: VolumeSet) -> bool:
    """Return whether the set's tasks have lost their room on the owner, or are making way there."""
    if row.owner not in view.nodes or not needs_room(view, row) or _is_served(view, row):
        return False
    return any(_has_made_way(view, x) for x in moving_with(view, row)) or bool(
        lack_on_owner(view, row)
    )


def _has_made_way(view: View, service: Service) -> bool:
    placed = (task for task in view.tasks_of(service.id) if task.node_id is not None)
    newest = max(placed, key=lambda task: task.created_at_ms, default=None)
    return newest is not None and newest.ending is Reason.PREEMPTED


def lack_after_loss(view: View, row: VolumeSet, node_id: NodeId) -> str:
    """Return what the node would lack for a takeover if the owner were lost; "" if nothing.

    The owner's other sets would be lost too. Those that come first and have no other standby count.
    """
    if not needs_room(view, row):
        return ""
    rows = (x for x in sorted_sets(view) if x.owner == row.owner and x.standby(node_id))
    rivals = [x for x in rows if x.policy.copies == 1 and turn_of(view, x) < turn_of(view, row)]
    earlier = [_first_fitting(view, x, node_id, _essentials(view, x)) for x in rivals]
    lack = _lack_for_essentials(view, row, node_id, earlier)
    others = [x.title for x, demand in zip(rivals, earlier, strict=True) if demand.tasks]
    return f"{lack} after a takeover of {listed(others, most=3)}" if lack and others else lack


def any_lack(view: View, row: VolumeSet, node_id: NodeId) -> str:
    """Return what the node lacks for a move now, or for a takeover later; "" if nothing."""
    return lack_of_room(view, row, node_id) or lack_after_loss(view, row, node_id)


def turn_of(view: View, row: VolumeSet) -> tuple[int, int, str]:
    """Sort sets in the order in which they get scarce room: the most important first."""
    own = max((spec.priority for spec in members_of(view, row)), default=0)
    services = filter(None, map(view.service_named, row.services))
    return -max([own, *(priority_of(view, one) for one in services)]), -own, row.id


def lack_everywhere(found: Iterable[str]) -> str:
    """Join what each of some nodes lacks; return "" if any lacks nothing."""
    lacks = sorted(found)
    return listed(lacks) if lacks and all(lacks) else ""


def lack_on_owner(view: View, row: VolumeSet) -> str:
    """Return what the owner lacks, if no service with a standby can start there; else ""."""
    waits = any(view.service_ids.get(name) in view.unplaced for name in row.services)
    if not waits or row.owner not in view.nodes or _is_served(view, row):
        return ""
    return _lack_for_essentials(view, row, row.owner)


def _is_served(view: View, row: VolumeSet) -> bool:
    """Return whether a service with a standby has a live task on the set's owner."""
    placed = {one.service_id for one in tasks_using(view, row.owner, row.volumes) if one.is_live}
    return any(one.spec.standby and one.id in placed for one in moving_with(view, row))


def lack_for_stack(
    view: View, rows: Collection[VolumeSet], stack: StackSpec, node_id: NodeId
) -> str:
    """Return what the node lacks to restart the tasks of its sets with this stack's specs."""
    volumes = {name for row in rows if row.owner == node_id for name in row.volumes}
    specs = {spec.name: spec for spec in stack.services}
    present = tasks_beside(view, node_id, volumes, with_anchors=False)
    renewed = {
        x.id: specs[x.service_name] for x in present if x.is_live and x.service_name in specs
    }
    raised = inherited(stack.services, rows)
    ranks = {name: raised.get(name, spec.priority) for name, spec in specs.items()}
    priority = min((ranks[spec.name] for spec in renewed.values() if spec.standby), default=0)
    spared = frozenset(name for name, rank in ranks.items() if rank >= priority)
    demand = Demand(tuple((spec.name, spec.task) for spec in renewed.values()), priority, spared)
    leaving = {*renewed, *_making_way(view, node_id, demand)}

    def shrinks(task: Task) -> bool:
        spec, old = specs.get(task.service_name), view.spec_of(task).task
        # A service with dependencies may be renewed only after the database has started.
        if spec is None or spec.depends_on or task.id in leaving:
            return False
        return needs_more(old, spec.task) and not needs_more(spec.task, old)

    removed = {one.id for one in view.services_of(stack.name) if one.spec.name not in specs}
    gone = {*renewed, *(one.id for one in view.tasks_on(node_id) if one.service_id in removed)}
    shrunk = {x.id: specs[x.service_name] for x in view.tasks_on(node_id) if shrinks(x)}
    rest = Demand(tuple((spec.name, spec.task) for spec in shrunk.values()))
    return _lack_without(view, node_id, gone.union(shrunk), demand, [rest])


def demand_on(view: View, row: VolumeSet, node_id: NodeId) -> Demand:
    """Return the set's tasks that can start on the node: all, the essential ones, or none."""
    return _first_fitting(view, row, node_id, (_all_tasks(view, row), *_essentials(view, row)))


def demands_of_arrivals(view: View) -> Iterator[tuple[VolumeSet, Demand]]:
    """Yield the sets that have just got a new owner, with the tasks that have yet to get it too."""
    for row in just_arrived(view):
        if row.owner in view.nodes and needs_room(view, row) and not _is_served(view, row):
            yield row, _unplaced(view, row.owner, demand_on(view, row, row.owner))


def demand_for_return(view: View, row: VolumeSet) -> Demand:
    """Return the tasks that a move has ended, and that start on the owner again if it fails."""
    present = tasks_beside(view, row.owner, row.volumes, with_anchors=True)
    return _without(demand_on(view, row, row.owner), present)


def _unplaced(view: View, node_id: NodeId, demand: Demand) -> Demand:
    """Return the demand without the tasks that the node has already."""
    return _without(demand, (task for task in view.tasks_on(node_id) if task.is_live))


def _without(demand: Demand, tasks: Iterable[Task]) -> Demand:
    present = Counter(task.service_name for task in tasks)
    left = []
    for name, spec in demand.tasks:
        present[name] -= 1
        if present[name] < 0:
            left.append((name, spec))
    return evolve(demand, tasks=tuple(left))


def _first_fitting(
    view: View, row: VolumeSet, node_id: NodeId, demands: Iterable[Demand]
) -> Demand:
    return next((one for one in demands if not _lack(view, row, node_id, one)), Demand())


def moving_with(view: View, row: VolumeSet) -> list[Service]:
    """Return the services whose tasks start on the set's next owner."""

    def runs(service: Service) -> bool:
        spec = service.spec
        is_endless = spec.task.restart.condition is RestartCondition.ANY
        is_wanted = spec.replicas > 0 and not spec.mode.is_job and not is_stopped(spec)
        return is_wanted and (is_endless or _restarts(view, service))

    return [one for one in map(view.service_named, row.services) if one and runs(one)]


def _restarts(view: View, service: Service) -> bool:
    """Return whether a slot of the service has a live task, or is about to get its next one."""
    policy = service.spec.task.restart
    return any(
        slot.live or not (is_halted(slot) or stays_down(slot, policy, service.revision))
        for slot in slots_of(view.tasks_of(service.id))
    )


def _must_fit_whole(view: View, row: VolumeSet) -> bool:
    """Return whether the set is better off on its owner than on a node for only some tasks."""
    owner = view.nodes.get(row.owner)
    if owner is None or owner.state is not NodeState.READY:
        return False
    if owner.is_sick_for_sets or owner.is_shutting_down:
        return False
    # A move stops the set's other tasks, so the owner seems to have room until they start again.
    is_crowded = row.takeover is not None and row.takeover.cause == CROWDED
    if not is_crowded and not lack_on_owner(view, row):
        return True
    # More important tasks of the set would take the room first, and the set would move again.
    highest = _all_tasks(view, row).priority
    return all(one.priority < highest for one in _essentials(view, row))


def _leaves_tasks_running(view: View, row: VolumeSet) -> bool:
    """Return whether tied tasks would follow a move only later. Healthy tasks displace none."""
    stopped = {one.id for one in tasks_beside(view, row.owner, row.volumes, with_anchors=True)}
    moving = {one.id for one in moving_with(view, row)}
    others = (one for one in view.tasks_on(row.owner) if one.id not in stopped)
    return any(one.is_live and one.service_id in moving for one in others)


def _arrives(view: View, row: VolumeSet, node_id: NodeId) -> bool:
    """Return whether the set is on its way to the node, or is about to start its tasks there."""
    if row.owner != node_id:
        return row.takeover is not None and row.takeover.target == node_id
    return not _is_served(view, row) and any(_restarts(view, x) for x in moving_with(view, row))


def _all_tasks(view: View, row: VolumeSet) -> Demand:
    """Return all tasks of the set."""
    services = moving_with(view, row)
    mounts = (mount for one in services for mount in one.spec.task.mounts)
    is_per_slot = any("{{" in (mount.source or "") for mount in mounts)
    tasks: list[tuple[str, TaskSpec]] = []
    for one in services:
        tasks += [_next_task(view, row, one)] * (1 if is_per_slot else one.spec.replicas)
    return Demand(tuple(tasks), max((priority_of(view, one) for one in services), default=0))


def _next_task(view: View, row: VolumeSet, service: Service) -> tuple[str, TaskSpec]:
    """Return the service's name, and the spec with which it can start on the set's next owner."""
    numbers = {task.slot for task in view.tasks_of(service.id)}
    own = [one for one in numbers if not row.volumes.isdisjoint(volumes_in(service.spec, one))]
    return service.spec.name, fallback_spec(view, service, own)


def _essentials(view: View, row: VolumeSet) -> Iterator[Demand]:
    """Yield a task of each service with a standby, with those that can only start beside it."""
    for service in moving_with(view, row):
        if service.spec.standby is not None:
            *_, anchor = service, *anchors_of(view, service)
            together = (anchor, *followers_of(view, anchor.spec.name))
            tasks = tuple(_next_task(view, row, one) for one in together)
            yield Demand(tasks, priority_of(view, anchor))


def _lack_for_essentials(
    view: View, row: VolumeSet, node_id: NodeId, earlier: Collection[Demand] = ()
) -> str:
    """Return what the node lacks if no service with a standby fits; else ""."""
    lacks = [_lack(view, row, node_id, one, earlier) for one in _essentials(view, row)]
    return lacks[0] if lacks and all(lacks) else ""


def _lack(
    view: View, row: VolumeSet, node_id: NodeId, demand: Demand, earlier: Collection[Demand] = ()
) -> str:
    """Return why the scheduler would refuse the demand, once it has placed the `earlier` ones."""
    names = {name for name, _ in demand.tasks}
    is_owner = node_id == row.owner
    present = tasks_beside(view, node_id, row.volumes, with_anchors=True) if is_owner else ()
    own = {one.id for one in present if one.service_name in names}
    return _lack_without(view, node_id, own, demand, earlier)


def _lack_without(
    view: View, node_id: NodeId, gone: set[TaskId], demand: Demand, earlier: Collection[Demand] = ()
) -> str:
    node = view.nodes[node_id]
    load = load_of(view, node_id, without=gone.union(_making_way(view, node_id, demand)))
    for name, spec in (task for one in earlier for task in one.tasks):
        devices = filters.devices_for(node, spec, load)
        load = load.plus(more_of(spec, name), devices if isinstance(devices, tuple) else ())
    refusal = next(filter(None, _refusals(node, demand, load)), None)
    return f"{node.name} {refusal}" if refusal else ""


def _refusals(node: Node, demand: Demand, load: Load) -> Iterator[filters.Refusal | None]:
    if specs := [spec for _, spec in demand.tasks]:
        reservations = reduce(Resources.plus, (one.reservations for one in specs))
        devices = tuple(device for one in specs for device in one.devices)
        total = evolve(specs[0], reservations=reservations, devices=devices)
        yield filters.first_refusal(BY_SUM, node, total, load, "")
    for name, spec in demand.tasks:
        # A task that this one must run beside may be moving there too.
        apart = Placement(affinities=tuple(x for x in spec.placement.affinities if x.is_apart))
        yield filters.first_refusal(BY_TASK, node, evolve(spec, placement=apart), load, name)


def _making_way(view: View, node_id: NodeId, demand: Demand) -> Iterator[TaskId]:
    """Yield the node's tasks that are stopping, or that the demand's tasks may preempt."""
    outranked = lesser(view, demand.priority).difference(map(view.service_ids.get, demand.spared))
    victims: defaultdict[ServiceId, list[TaskId]] = defaultdict(list)
    for task in view.tasks_on(node_id):
        is_replaced = view.spec_of(task).task.restart.condition is not RestartCondition.NONE
        if not task.is_live:
            yield task.id
        elif task.service_id in outranked and is_replaced:
            victims[task.service_id].append(task.id)
    for service_id, task_ids in victims.items():
        budget = budget_of(view, view.services[service_id])
        yield from (task_id for spent, task_id in enumerate(task_ids) if spent < budget)
