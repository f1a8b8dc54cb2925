"""Place each task on a node, where it stays for life, or record why it waits.

Identical tasks are placed as one group. Every node is judged once and kept in a heap, so k tasks on
n nodes cost n + k log n.
"""

from collections import Counter
from collections.abc import Sequence
from functools import cache
from operator import attrgetter

from attrs import evolve, frozen

from meshswarm.control.colocation.groups import group_of
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.claims import claims_in
from meshswarm.control.scheduling.filters import (
    BY_RUNTIME,
    filters_by_load,
    filters_by_more,
    first_refusal,
    gets_image,
    granted,
    is_let_in,
    suits,
)
from meshswarm.control.scheduling.fit import fits
from meshswarm.control.scheduling.loads import Load, Occupied, more_of, with_task
from meshswarm.control.scheduling.max_skew import skew_of
from meshswarm.control.scheduling.nowhere import spec_to_place, why_nowhere
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.preempt import outranked_by, preempt_for
from meshswarm.control.scheduling.priorities import lesser, priority_of
from meshswarm.control.scheduling.score import NodeScores, Score, recent_failures
from meshswarm.control.scheduling.sidecars import sidecar_tasks, sidecars_of
from meshswarm.control.scheduling.spread_tree import branches, counts_by_path, path_reader
from meshswarm.control.scheduling.units import NO_SLOT, Unit, single
from meshswarm.control.volumes.home import Home
from meshswarm.control.volumes.homes import home_of, is_being_left, opened
from meshswarm.control.volumes.transfer_locks import UNLOCKED, locked_nodes
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.node import Node
from meshswarm.model.resources import DeviceGrant
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.task import DesiredState, Reason, Task, TaskState
from meshswarm.store.commands import AssignTask, CreateTask, ExplainTask
from meshswarm.store.view import View, task_order

WAITS_FOR_CAPACITY = "tasks of a lower priority are being preempted for it"
"""The message of a task that preempts others."""

Waiting = CreateTask | Task
"""A task that needs a node: one that is not created yet, or one that has waited before."""


@frozen(kw_only=True)
class AlikeTasks:
    """Tasks of one service that have the same needs."""

    service: Service
    revision: int
    spec: TaskSpec
    members: Sequence[Waiting]
    predecessors: frozenset[TaskId]
    """Tasks whose resources are free before the members start."""
    home: Home | None = None
    """The nodes that have the members' volumes; None if they may start anywhere."""
    locked: frozenset[NodeId] = UNLOCKED
    """The nodes that a transfer of volumes closes to the members."""
    outranks: frozenset[ServiceId] = frozenset()
    """The services whose claims do not count."""

    @property
    def name(self) -> str:
        """Return the service's full name."""
        return self.service.spec.name


def place(state: PassState, service_id: ServiceId, drafts: Sequence[CreateTask]) -> None:
    """Create the drafted tasks, and give them and the service's waiting tasks nodes if possible."""
    service = state.view.services.get(service_id)
    if service is None or not (drafts or service_id in state.view.unplaced):
        return
    tasks = _wanting(state, service, drafts)
    finished = state.slots_of(service_id).finished
    left: list[tuple[AlikeTasks, Sequence[Waiting]]] = []

    @cache  # in a rollout, each slot may be a group of its own
    def failures_of(revision: int) -> Counter[NodeId]:
        listed = recent_failures(tasks, revision, state.now_ms)
        return listed + finished.recent_failures(revision, state.now_ms)

    replaced = about_to_stop(state, service, tasks, drafts)
    going = {task.id: task for task in (*replaced, *outgoing(state, service, tasks, drafts))}
    with state.as_stopping(going.values()):
        for group in _groups(state, service, tasks, drafts, replaced):
            failures = failures_of(group.revision)
            members = _place_group(state, group, failures) if group.home else group.members
            if members and (group.home is None or not group.home.is_firm):
                group = evolve(group, members=members, home=None)
                if unhealthy := state.unhealthy_for(group.spec):
                    sound = evolve(group, locked=group.locked | unhealthy)
                    group = evolve(group, members=_place_group(state, sound, failures))
                members = _place_group(state, group, failures)
            is_contested = members and (state.nominated or claims_in(state.view).nodes)
            if is_contested and (outranks := outranked_by(state.view, service)):
                group = evolve(group, members=members, outranks=outranks)
                members = _place_group(state, group, failures)
            left.append((group, members))
    for group, members in left:
        if members:
            _leave_waiting(state, group, members)


def _wanting(state: PassState, service: Service, drafts: Sequence[CreateTask]) -> list[Task]:
    """Return the service's tasks that may need something, and the tasks that the drafts replace.

    Of the waiting tasks, return no more than this pass can place, unless other tasks may have to
    be preempted for them.
    """
    slots = state.slots_of(service.id)  # slots at rest need nothing
    most = state.commands_left + 1
    is_long = slots.waiting > most and not lesser(state.view, priority_of(state.view, service))
    is_long &= _are_alike(state.view, service)
    most = most if is_long else slots.waiting
    waiting = [
        row for revision in slots.waiting_revisions for row in slots.waiting_rows(revision, most)
    ]
    before = slots.rows_of(draft.slot for draft in drafts if draft.slot in slots.left)
    return [*slots.restless_rows(), *before, *waiting]


def explain_waiting(state: PassState, service_id: ServiceId) -> None:
    """Write why each waiting task of the service has no node, if the reason has changed."""
    messages: dict[tuple[int, Home | None], str] = {}
    for task in _unexplained(state, service_id):
        reason, message = Reason.WAITS_FOR_ROOM, WAITS_FOR_CAPACITY
        if task.id not in state.promised:
            spec, home = state.view.spec_of(task).task, home_of_task(state, task)
            if (task.revision, home) not in messages:
                why = why_nowhere(state, spec, task.service_name, home=home, slot=str(task.slot))
                messages[task.revision, home] = why
            reason, message = _reason_of(home), messages[task.revision, home]
        if message and message != task.status.message:
            state.do(ExplainTask(task_id=task.id, reason=reason, message=message))


def _reason_of(home: Home | None) -> Reason:
    return Reason.VOLUME_TRANSFER if home and home.transfer else Reason.NO_SUITABLE_NODE


def _are_alike(view: View, service: Service) -> bool:
    """Return whether neither volumes nor co-location decide where a slot of the service goes."""
    if service.spec.task.mounts or sidecars_of(view, service.spec.name) or group_of(view, service):
        return False
    return all(held.unnamed_of != service.id for held in view.held_volumes.values())


def _unexplained(state: PassState, service_id: ServiceId) -> list[Task]:
    """Return the waiting tasks of the service that may need another message.

    Some tasks with the right message may be among them.
    """
    service, slots = state.view.services.get(service_id), state.slots_of(service_id)
    if service is None or state.promised or not _are_alike(state.view, service):
        ids = state.view.unplaced.get(service_id, ())
        return sorted((state.view.tasks[task_id] for task_id in ids), key=task_order)
    rows = [task for task in slots.restless_rows() if task.node_id is None and task.is_live]
    for number in slots.waiting_revisions:
        spec = state.view.revisions[service_id][number].task
        why = why_nowhere(state, spec, service.spec.name, slot=NO_SLOT)
        rows += slots.waiting_rows(number, state.commands_left + 1, unless_told=why)
    return sorted(rows, key=task_order)


def home_of_task(state: PassState, task: Task) -> Home | None:
    """Return the nodes that have the volumes of the task's slot; None if it may start anywhere."""
    service, spec = state.view.services.get(task.service_id), state.view.spec_of(task).task
    return None if service is None else home_of(state, service, task.slot, spec)


# --- groups -----------------------------------------------------------------------------------


def _groups(
    state: PassState,
    service: Service,
    tasks: Sequence[Task],
    drafts: Sequence[CreateTask],
    replaced: Sequence[Task] = (),
) -> list[AlikeTasks]:
    """Return the waiting and drafted tasks in groups, in the order in which to place them."""
    stopping: dict[int, list[TaskId]] = {}
    waiting: list[Task] = []
    going = list(replaced)
    for task in tasks:
        if task.status.state >= TaskState.COMPLETE:
            continue
        if task.desired > DesiredState.RUNNING:
            going += [] if task.ending is Reason.PREEMPTED else [task]
        elif task.node_id is None:
            waiting.append(task)
    for task in going:
        stopping.setdefault(task.slot, []).append(task.id)
    members: dict[tuple[int, frozenset[TaskId], Home | None, frozenset[NodeId]], list[Waiting]]
    members = {}
    revisions = state.view.revisions[service.id]
    everyone: list[Waiting] = [*_by_claim(state, waiting), *drafts]
    if sidecars := sidecars_of(state.view, service.spec.name):
        for member in everyone:
            beside = sidecar_tasks(state.view, service.spec.name, member.slot)
            stopping.setdefault(member.slot, []).extend(beside)
    may_have_home = bool(
        state.view.held_volumes or sidecars or group_of(state.view, service)
    ) or any(row.task.mounts for row in revisions.values())
    home, locked = None, UNLOCKED
    for member in everyone:
        leaving = stopping.get(member.slot) if stopping else None
        predecessors = frozenset(leaving) if leaving else _NOBODY
        if may_have_home:
            spec = revisions[member.revision].task
            home = home_of(state, service, member.slot, spec)
            locked = locked_nodes(state.view, spec, service.spec.name, member.slot)
            locked |= home.nodes if home is not None and home.transfer else UNLOCKED
        members.setdefault((member.revision, predecessors, home, locked), []).append(member)
    groups = [
        AlikeTasks(
            service=service,
            revision=revision,
            spec=spec_to_place(
                state, revisions[revision].task, service.spec.name, predecessors, home
            ),
            members=group,
            predecessors=predecessors,
            home=home,
            locked=locked,
        )
        for (revision, predecessors, home, locked), group in members.items()
    ]
    # Tasks that fit one node only are placed first.
    groups.sort(key=lambda group: 2 if group.home is None else not group.home.is_firm)
    return groups


_NOBODY: frozenset[TaskId] = frozenset()


def _by_claim(state: PassState, tasks: Sequence[Task]) -> list[Task]:
    """Sort the tasks, starting with those that have preempted others.

    Otherwise other tasks could take the freed resources.
    """
    reason, promised = Reason.WAITS_FOR_ROOM, state.promised
    ordered = sorted(tasks, key=attrgetter("slot", "created_at_ms", "id"))
    return sorted(ordered, key=lambda t: t.status.reason is not reason and t.id not in promised)


def _place_group(
    state: PassState, group: AlikeTasks, failures: Counter[NodeId]
) -> Sequence[Waiting]:
    """Give the group's tasks the best nodes; return the tasks that no node takes.

    The commands are applied together at the end.
    """
    spec, name = group.spec, group.name
    standing = NodeScores(spec, name, failures)
    unit = single(state.view, name, spec, {member.slot for member in group.members})
    occupancy = Occupancy(state, unit, group.predecessors, group.outranks)
    suited, by_load, special = suits(spec), filters_by_load(spec), occupancy.special
    follow = _Following(state, group, standing, unit, occupancy)
    skew = skew_of(state, spec, name) if group.home is None else None
    counts = counts_by_path(state, spec, name)
    tree = branches(counts, None if skew is None else (skew.tasks, skew.most))

    add, score, known = tree.add, standing.score, state.loads
    path_of = path_reader(spec)
    asks_only_to_be_let_in = by_load in ((is_let_in,), (gets_image, is_let_in))
    # This loop can see thousands of nodes for each of thousands of groups, so it avoids every call
    # that it can.
    for node in _candidates(state, group):
        if suited is not None and not suited(node):
            continue
        unclaimed = None if node.id in special else known.get(node.id)
        load = occupancy.of(node.id) if unclaimed is None else Occupied(unclaimed)
        is_let_in_by_all = asks_only_to_be_let_in and not (
            load.shunned or node.description.low_disk
        )
        if is_let_in_by_all or fits(unit, node, load, by_load):
            add(path_of(node) if counts else (), score(node, load))

    most, bound = min(state.commands_left, len(group.members)), follow.bound
    take = follow.take_like if follow.is_plain else follow.take
    while tree and len(bound) < most:
        tree.take(take)
    loads = {} if name in state.view.dependents else follow.loads()  # sidecars only have claims
    state.do_all(bound, {key: load for key, load in loads.items() if key not in special})
    state.disturbed.update(sidecar.id for sidecar in sidecars_of(state.view, name) if bound)
    state.is_full |= bool(tree) and len(bound) < len(group.members)
    return group.members[len(bound) :]


def _candidates(state: PassState, group: AlikeTasks) -> Sequence[Node]:
    """Return the nodes that are ready for the group's members, in no order."""
    home, spec = group.home, group.spec
    if home is None:
        ready = state.candidates(spec)
        return [node for node in ready if node.id not in group.locked] if group.locked else ready
    rows = (state.view.nodes.get(node_id) for node_id in home.nodes - group.locked)
    nodes = [
        opened(home, node, state.now_ms, state.view, group.name)
        for node in rows
        if node is not None and not is_being_left(state.view, node.id, group.name)
    ]
    return [node for node in nodes if first_refusal(BY_RUNTIME, node, spec, Load(), "") is None]


class _Following:
    """Gives a group's members their nodes one by one, and keeps track of the nodes' loads."""

    def __init__(
        self,
        state: PassState,
        group: AlikeTasks,
        standing: NodeScores,
        unit: Unit,
        occupancy: Occupancy,
    ) -> None:
        spec, name = group.spec, group.name
        self.bound: list[CreateTask | AssignTask] = []
        self._group, self._unit, self._load = group, unit, occupancy.of
        self._nodes, self._score = state.view.nodes, standing.score
        own = state.view.revisions[group.service.id][group.revision].task
        self._own_devices = len(own.devices)
        """How many of the spec's devices are for the members. The rest are for sidecars, which get
        them when they start."""
        self._by_more, self._more = filters_by_more(spec, name), more_of(spec, name)
        self._loads: dict[NodeId, Occupied] = {}
        self._placed: dict[NodeId, int] = {}
        self.is_plain = not (self._by_more or spec.devices or spec.placement.affinities)
        """Whether no member can keep the next one off a node. The nodes' loads are then counted
        only once, at the end."""

    def loads(self) -> dict[NodeId, Occupied]:
        """Return the loads of the nodes that got members."""
        for node_id, times in self._placed.items():
            self._loads[node_id] = Occupied(self._loads[node_id].plus(self._more, times=times))
        self._placed.clear()
        return self._loads

    def take_like(self, node_id: NodeId) -> Score | None:
        """Give the node the next member of a plain group; return the node's score for one more."""
        load = self._loads.get(node_id)
        if load is None:
            load = self._loads[node_id] = self._load(node_id)
        members, bound = self._group.members, self.bound
        bound.append(_bound(members[len(bound)], node_id, ()))
        self._placed[node_id] = times = self._placed.get(node_id, 0) + 1
        return self._score(self._nodes[node_id], load, times)

    def take(self, node_id: NodeId) -> Score | None:
        """Give the node the next member; return its score for one more, None if it takes no
        more."""
        spec = self._group.spec
        node, load = self._nodes[node_id], self._loads.get(node_id)
        if load is None:
            load = self._load(node_id)
        devices = granted(node, spec, load) if spec.devices else ()
        own = devices[: self._own_devices]
        self.bound.append(_bound(self._group.members[len(self.bound)], node_id, own))
        load = self._loads[node_id] = with_task(load, self._more, devices)
        return self._score(node, load) if fits(self._unit, node, load, self._by_more) else None


def _bound(
    one: Waiting, node_id: NodeId, devices: tuple[DeviceGrant, ...]
) -> CreateTask | AssignTask:
    """Return the command that gives the task this node."""
    if isinstance(one, Task):
        return AssignTask(task_id=one.id, node_id=node_id, devices=devices)
    return evolve(one, node_id=node_id, devices=devices)


def _leave_waiting(state: PassState, group: AlikeTasks, left: Sequence[Waiting]) -> None:
    """Create the drafted tasks without a node, and preempt less important tasks.

    `explain_waiting` explains the tasks that have waited before, and those that a full pass leaves.
    """
    drafts = [task for task in left if isinstance(task, CreateTask)]
    if drafts and not state.is_full:
        spec = state.view.revisions[group.service.id][group.revision].task
        message = why_nowhere(state, spec, group.name, home=group.home, slot=str(drafts[0].slot))
        for command in drafts:
            state.do(evolve(command, reason=_reason_of(group.home), message=message))
    if not state.is_full:
        only = None if group.home is None else group.home.nodes
        if group.locked:
            only = frozenset(state.view.nodes if only is None else only) - group.locked
        preempt_for(state, group.service, group.spec, [_id_of(task) for task in left], only=only)


def _id_of(one: Waiting) -> TaskId:
    return one.id if isinstance(one, Task) else one.task_id


# --- running tasks that are about to be replaced --------------------------------------------------


def about_to_stop(
    state: PassState, service: Service, tasks: Sequence[Task], drafts: Sequence[CreateTask]
) -> list[Task]:
    """Return the service's tasks that stop as soon as their successors are fetched."""
    numbers = {task.slot for task in tasks if task.is_ahead}
    numbers |= {draft.slot for draft in drafts if draft.desired is DesiredState.FETCHED}
    rows = state.slots_of(service.id).rows_of(sorted(numbers))
    return [task for task in rows if task.is_live and not task.is_ahead]


def outgoing(
    state: PassState, service: Service, tasks: Sequence[Task], drafts: Sequence[CreateTask]
) -> list[Task]:
    """Return the outdated live tasks whose successors start beside them.

    They do not count when tasks are spread, or a rollout would end with some nodes empty. With
    `max_skew` they do count, since that limit holds at each moment.
    """
    if service.spec.task.placement.max_skew:
        return []
    renewed = {command.slot for command in drafts if command.revision == service.revision}
    renewed |= {task.slot for task in tasks if task.is_live and task.revision == service.revision}
    rows = state.slots_of(service.id).rows_of(sorted(renewed))
    return [task for task in rows if task.is_live and task.revision != service.revision]
