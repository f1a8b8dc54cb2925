"""Decide which tasks leave their nodes, and when: drained nodes are emptied, rebalanced tasks move.

A healthy task stops only once its successor is healthy on another node (start-first), or within the
number of tasks that its service lets be missing. A service that stops first by its policy has one
task moved at a time, or `max_unavailable` of them. If at most one task of a slot may run
(`stop_after`), the old one stops first.

A task stays where it is if no other node takes it, or if nothing would replace it. At a drained
node's deadline all of its tasks stop regardless.
"""

from collections.abc import Callable, Sequence

from attrs import frozen

from meshswarm.control.colocation.groups import is_apart
from meshswarm.control.nodes.conditions import has_sound_place
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.beside import is_left_behind, missing
from meshswarm.control.scheduling.filters import filters_by_load, holds, suits
from meshswarm.control.scheduling.fit import fits
from meshswarm.control.scheduling.max_skew import skew_of
from meshswarm.control.scheduling.nowhere import why_nowhere
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.priorities import budget_of
from meshswarm.control.scheduling.schedule import home_of_task
from meshswarm.control.scheduling.score import shunned
from meshswarm.control.scheduling.sidecars import with_sidecars
from meshswarm.control.scheduling.spread_tree import counts_by_path, path_reader
from meshswarm.control.scheduling.units import single
from meshswarm.control.services.slots import Slot
from meshswarm.control.volumes.homes import waits_there
from meshswarm.formats.wording import span
from meshswarm.ids import NodeId
from meshswarm.model.host_data import fenced
from meshswarm.model.node import Availability, Node
from meshswarm.model.rollout import UpdateOrder, UpdatePolicy
from meshswarm.model.service import RestartCondition, Service, TaskSpec
from meshswarm.model.task import Task
from meshswarm.store.commands import MoveTasks
from meshswarm.store.lookups.volume_groups import drain_by_ms
from meshswarm.store.view import View

MAX_TOLD = 5
"""How many leaving tasks are described one by one; the others are counted."""


@frozen(kw_only=True)
class Move:
    """A slot whose task must leave its node now."""

    slot: Slot
    start_first: bool
    """Whether the old task keeps running until the new one is healthy."""


def is_leaving(view: View, task: Task) -> bool:
    """Return whether the live task is to be replaced on another node."""
    return task.node_id is not None and (task.leaves or _is_drained(view, task))


def _is_drained(view: View, task: Task) -> bool:
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    return node is not None and node.availability is Availability.DRAIN


def is_evacuated(view: View, task: Task) -> bool:
    """Return whether the task's host shuts down or is unhealthy, and the task can leave it."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    if node is None or not (node.is_shutting_down or node.is_unhealthy) or not task.slot:
        return False
    if not (node.is_shutting_down or node.is_unhealthy_for(view.spec_of(task).task.runtime)):
        return False
    service, slot = view.services.get(task.service_id), Slot(number=task.slot, tasks=(task,))
    return service is not None and not service.spec.mode.is_job and not obstacle(view, slot)


def is_misplaced(view: View, task: Task) -> bool:
    """Return whether the task's host shuts down, is unhealthy, or no longer meets its constraints,
    affinities or co-location."""
    if is_evacuated(view, task):
        return True
    return not meets_constraints(view, task) or is_left_behind(view, task) or is_apart(view, task)


def meets_constraints(view: View, task: Task) -> bool:
    """Return whether the task's node still meets its constraints."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    constraints = with_sidecars(view, task.service_name, view.spec_of(task).task).constraints
    return node is None or all(holds(constraint, node) for constraint in constraints)


def leaves(view: View, slot: Slot) -> bool:
    """Return whether the slot's live task is to be replaced on another node."""
    return slot.live is not None and is_leaving(view, slot.live)


def goes_by_ms(view: View, task: Task) -> int | None:
    """Return the drain deadline, at which the task stops regardless; None if it has no deadline."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    if node is None or node.availability is not Availability.DRAIN:
        return None
    return drain_by_ms(view, node, task.service_name) or None


def is_overdue(view: View, task: Task, now_ms: int) -> bool:
    """Return whether the task's drain deadline has passed."""
    by_ms = goes_by_ms(view, task)
    return by_ms is not None and by_ms <= now_ms


def moves(
    state: PassState, service: Service, slots: Sequence[Slot], policy: UpdatePolicy, under_way: int
) -> list[Move]:
    """Return the slots whose tasks must leave now.

    `under_way` slots of the service are moving already. The pass is repeated when a deadline comes.
    """
    found: list[Move] = []
    patient: list[tuple[Slot, Task]] = []
    for slot in slots:
        task = slot.live
        if task is None or not is_leaving(state.view, task) or slot.number == 0:
            continue
        if task.network_task is not None:
            continue  # it moves with its main container
        by_ms = goes_by_ms(state.view, task)
        if by_ms is not None and state.is_due(service.id, by_ms):
            found.append(Move(slot=slot, start_first=False))
            continue
        patient.append((slot, task))
    patient.sort(key=lambda pair: (pair[1].is_healthy, pair[0].number))
    limits = _MoveLimits(state, service, policy, under_way)
    for slot, task in patient:
        move = limits.move(slot, task)
        if move is not None:
            found.append(move)
    return found


class _MoveLimits:
    """Decides how many slots of a service may move at a time, and in which order each stops and
    starts."""

    def __init__(
        self, state: PassState, service: Service, policy: UpdatePolicy, under_way: int
    ) -> None:
        self._state = state
        self._service, self._name = service, service.spec.name
        budget = budget_of(state.view, service)
        self._stops_first = policy.order is UpdateOrder.STOP_FIRST and budget >= 1
        most: float = policy.parallelism or service.spec.replicas
        self._left_beside = most - under_way
        """How many more slots may have a second task while they move."""
        if self._stops_first:
            most = 1 if budget == float("inf") else budget + under_way
        self._left = most - under_way
        self._obstacles: dict[int, str] = {}

    def move(self, slot: Slot, task: Task) -> Move | None:
        """Return how the slot moves; None if it must stay for now.

        A slot that has two live tasks does not get a third one.
        """
        # An unhealthy or stopping host cannot wait for turns, and starting first takes no task
        # away.
        hurries = not self._stops_first and is_evacuated(self._state.view, task)
        if (self._left < 1 and not hurries) or slot.surplus or obstacle(self._state.view, slot):
            return None
        is_misfit = is_misplaced(self._state.view, task)
        is_alone = runs_alone(self._service, self._state.view.spec_of(task).task)
        is_unasked = task.leaves and not is_misfit
        start_first = task.is_healthy and not is_alone and (is_unasked or not self._stops_first)
        if start_first and self._left_beside < 1 and not hurries:
            return None  # checked first: the search for a node depends on what this pass has placed
        if is_misfit or _is_drained(self._state.view, task):
            if self._nowhere(task.revision) or _has_no_better_node(self._state, task):
                return None
        elif not is_better_elsewhere(self._state, self._service, task):
            self._state.do(MoveTasks(task_ids=(task.id,), leaves=False))
            return None
        if is_alone and task.is_healthy and not self._stops_first:
            return None
        if not self._state.may_replace(task):
            return None
        self._left -= 1
        self._left_beside -= start_first
        self._state.replaced.add(task.id)
        return Move(slot=slot, start_first=start_first)

    def _nowhere(self, revision: int) -> str:
        """Return why no other node takes a task of this revision; empty if one does."""
        if revision not in self._obstacles:
            view, service_id = self._state.view, self._state.view.service_ids[self._name]
            spec = view.revisions[service_id][revision].task
            self._obstacles[revision] = why_nowhere(self._state, spec, self._name)
        return self._obstacles[revision]


def _has_no_better_node(state: PassState, task: Task) -> bool:
    """Return whether the task could leave its unhealthy node only for another such node."""
    node, spec = state.view.nodes[task.node_id or NodeId("")], state.view.spec_of(task).task
    return node.is_unhealthy_for(spec.runtime) and not has_sound_place(
        state, spec, task.service_name
    )


def obstacle(view: View, slot: Slot) -> str:
    """Return why the slot's task stays until its deadline, even if other nodes have capacity; else
    empty.

    Either nothing would replace the task, so it may finish; or its volumes are on the node; or it
    runs beside another task; or neither order of the move is allowed.
    """
    task = slot.live
    if task is None:
        return ""
    spec, service = view.spec_of(task).task, view.services.get(task.service_id)
    if spec.main_service is not None:
        return f"it goes with {spec.main_service}, whose {spec.shared} it shares"
    if spec.restart.condition is RestartCondition.NONE:
        return "nothing would replace it (its restart condition is none), so it may finish"
    if waits := waits_there(view, task):
        return waits
    if service is None or not runs_alone(service, spec):
        return ""
    if 0 in (service.spec.max_unavailable, service.spec.max_unavailable_percent):
        return "it may neither be missing (max_unavailable is 0) nor run twice (stop_after)"
    return ""


def runs_alone(service: Service, spec: TaskSpec) -> bool:
    """Return whether at most one task of a slot may run at a time.

    That is so if agents stop the tasks when they lose all managers (`stop_after`), unless the user
    asked for start-first.
    """
    is_fenced = fenced(service.spec, spec).stop_after_s is not None
    return is_fenced and service.spec.update.order is UpdateOrder.STOP_FIRST


def is_better_elsewhere(state: PassState, service: Service, task: Task) -> bool:
    """Return whether another node would take a successor and spread the service more evenly.

    Label values are compared first. Among nodes with the same values, the better one has fewer of
    the service's tasks.
    """
    here = state.view.nodes.get(task.node_id) if task.node_id is not None else None
    if here is None:
        return False
    spec, name = state.view.spec_of(task).task, service.spec.name
    suited, checks = suits(spec), filters_by_load(spec)
    occupancy = Occupancy(state, unit := single(state.view, name, spec, ()))
    is_further, skew = _further_than(state, service, here), skew_of(state, spec, name)
    return any(
        is_further(node)
        and (suited is None or suited(node))
        and (skew is None or skew.against(node) is None)
        and fits(unit, node, occupancy.of(node.id), checks)
        for node in state.candidates(spec)
    )


def shunned_by(state: PassState, service: Service) -> frozenset[NodeId]:
    """Return the nodes where the service failed recently; the scheduler takes them last."""
    view = state.view
    tasks = (view.tasks[task_id] for task_id in view.tasks_by_service.get(service.id, ()))
    return shunned(tasks, service.revision, state.now_ms)


def _further_than(state: PassState, service: Service, here: Node) -> Callable[[Node], bool]:
    """Return a function that tells whether a node spreads the service better than `here`."""
    name, spec = service.spec.name, service.spec.task
    path_of, counts = path_reader(spec), counts_by_path(state, spec, name)
    own, own_live = path_of(here), state.load_of(here.id).live_of(name)

    def is_further(node: Node) -> bool:
        path = path_of(node)
        for depth, tasks in enumerate(counts, 1):
            if path[:depth] != own[:depth]:
                return tasks[own[:depth]] - tasks[path[:depth]] > 1
        return state.load_of(node.id).live_of(name) < own_live

    return is_further


def why_here(view: View, task: Task, now_ms: int) -> str:
    """Return the reason why a leaving task is still on its node, as the end of a sentence."""
    if not task.is_live:
        return "it stops"
    siblings = (view.tasks[task_id] for task_id in view.tasks_by_service[task.service_id])
    for other in siblings:
        is_same = other.slot == task.slot and (task.slot or other.node_id == task.node_id)
        if is_same and other.is_live and other.created_at_ms > task.created_at_ms:
            node = view.nodes.get(other.node_id) if other.node_id is not None else None
            where = f"on {node.name}" if node else "without a node yet"
            return f"its successor is {other.status.state.label} {where}"
    slot = Slot(number=task.slot, tasks=(task,))
    by_ms = goes_by_ms(view, task)
    until = f"; it stops in {span(by_ms - now_ms)} regardless" if by_ms else ""
    if against := obstacle(view, slot):
        return against + until
    if task.slot == 0:
        return "it stops when all other tasks have left the node" + until
    state = PassState(view, now_ms)
    home = home_of_task(state, task)
    colocated = home if home and home.company else None
    against = why_nowhere(state, view.spec_of(task).task, task.service_name, home=colocated)
    if not against and _has_no_better_node(state, task):
        against = "no node that is well takes it"
    return (against or "other tasks of its service go first") + until


def tell_leaving(view: View, service: Service, now_ms: int) -> list[str]:
    """Return a line for each leaving task of the service, up to `MAX_TOLD`, and count the
    others."""
    found = [
        task
        for task in view.tasks_of(service.id)
        if task.is_live and is_leaving(view, task) and task.node_id is not None
    ]
    lines = [
        f"{service.spec.name}.{task.slot or view.nodes[task.node_id].name} is to leave "
        f"{view.nodes[task.node_id].name}{_because(view, task)}: {why_here(view, task, now_ms)}"
        for task in found[:MAX_TOLD]
        if task.node_id is not None
    ]
    lines += _tell_alone(view, service)
    return lines + ([f"and so are {len(found) - MAX_TOLD} more"] if len(found) > MAX_TOLD else [])


def _tell_alone(view: View, service: Service) -> list[str]:
    """Return a line for each task that stays although a service that it needs beside it is gone."""
    found = [
        (task, name)
        for task in view.tasks_of(service.id)
        if task.is_live and not is_leaving(view, task) and (name := missing(view, task))
    ]
    return [
        f"{service.spec.name}.{task.slot or view.nodes[task.node_id].name} runs on "
        f"{view.nodes[task.node_id].name} without {name}, which its affinity requires there"
        for task, name in found[:MAX_TOLD]
        if task.node_id is not None
    ]


def _because(view: View, task: Task) -> str:
    """Return why the task leaves its node, as a clause."""
    if is_evacuated(view, task):
        is_unhealthy = view.nodes[task.node_id or NodeId("")].is_unhealthy
        return ", which is unhealthy" if is_unhealthy else ", which shuts down"
    if not _is_drained(view, task) and meets_constraints(view, task) and is_left_behind(view, task):
        return f", which no longer runs {missing(view, task)}"
    if not _is_drained(view, task) and meets_constraints(view, task) and is_apart(view, task):
        return ", to join its co-located services"
    if not _is_drained(view, task) and is_misplaced(view, task):
        return ", which no longer meets its constraints"
    return ", to rebalance the cluster" if task.leaves else ", which is drained"
