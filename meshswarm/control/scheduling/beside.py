"""Place sidecars, and find the tasks that have lost a service that must run beside them.

Each sidecar starts on the node of its main container, or waits (see `sidecars`).
"""

from collections.abc import Collection

from attrs import evolve, frozen

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.filters import Refusal
from meshswarm.control.scheduling.fit import misfit
from meshswarm.control.scheduling.loads import ClaimedLoad, Load
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.preempt import outranked_by
from meshswarm.control.scheduling.sidecars import is_cut_off, main_task_of, with_sidecars
from meshswarm.control.scheduling.units import single
from meshswarm.control.services.restart import why_over
from meshswarm.control.services.slots import Slot
from meshswarm.control.volumes.homes import home_of
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.task import DesiredState, Task
from meshswarm.store.commands import SetDesired
from meshswarm.store.view import View


@frozen(kw_only=True)
class Beside:
    """The main container beside which a sidecar would start, and whether it can."""

    main: Task | None = None
    """The main container's task; None if no such task has a node."""
    node: Node | None = None
    """The main container's node. It counts as active here, even if it is paused or drained."""
    load: Load = Load()
    """The node's load, without the tasks that the sidecar replaces."""
    against: str = ""
    """Why the sidecar cannot start there now; empty if it can."""
    needs_user: bool = False
    """Whether the sidecar waits until a user changes something."""


def next_beside(view: View, service: Service, slot: Slot) -> Beside | None:
    """Return where the slot's next task would start.

    Return None if the service follows no other, or if nothing will replace the slot's last task.
    """
    spec = service.spec.task
    if spec.main_service is None or why_over(view, service, slot) is not None:
        return None
    stopping = [task.id for task in slot.stopping]
    return place_beside(PassState(view, view.clock_ms), service, slot, spec, stopping)


def place_beside(
    state: PassState,
    service: Service,
    slot: Slot,
    spec: TaskSpec,
    without: Collection[TaskId] = (),
) -> Beside:
    """Return where the slot's next task with this spec runs; ignore the tasks in `without`."""
    view = state.view
    main = main_task_of(view, spec, slot.number, slot.node_id)
    if main is None or main.node_id is None:
        return _without_main(view, spec, slot)
    # A paused or drained node takes no new tasks, but a sidecar must be beside its main container.
    node = evolve(view.nodes[main.node_id], availability=Availability.ACTIVE)
    load, found = judge_on(state, service, slot, spec, node, without)
    against = "" if found is None else f"it runs beside {main.name} on {node.name}, which {found}"
    home = home_of(state, service, slot.number, spec)
    if not against and home is not None and home.is_firm and node.id not in home.nodes:
        volumes = ", ".join(volume for volume, _ in home.places)
        against = (
            f"it runs beside {main.name} on {node.name}, which lacks its data ({volumes}); "
            f"to have both start where the data is: "
            f"`meshswarm service restart {spec.main_service}`"
        )
    return Beside(main=main, node=node, load=load, against=against)


def judge_on(
    state: PassState,
    service: Service,
    slot: Slot,
    spec: TaskSpec,
    node: Node,
    without: Collection[TaskId],
) -> tuple[Load, Refusal | None]:
    """Return the load of the only node that a slot can have, and why that node refuses its task."""
    unit = single(state.view, service.spec.name, spec, [slot.key])
    load = Occupancy(state, unit, without).of(node.id)
    if isinstance(load, ClaimedLoad):
        load = Occupancy(state, unit, without, outranked_by(state.view, service)).of(node.id)
    return load, misfit(unit, node, load)


def _without_main(view: View, spec: TaskSpec, slot: Slot) -> Beside:
    """Return why the slot has no main container yet."""
    name = spec.main_service or ""
    main = view.service_named(name)
    whose = f"whose {spec.shared} it shares"
    if main is None:
        missing = f"it waits for {name}, {whose}: there is no such service"
        return Beside(against=missing, needs_user=True)
    if slot.number > main.spec.replicas:
        replicas = f"{main.spec.replicas} replica{'s' if main.spec.replicas != 1 else ''}"
        return Beside(
            against=f"it waits for {name}.{slot.number}, {whose}: {name} has {replicas}; "
            f"`meshswarm service scale {name}={slot.number}` starts it",
            needs_user=True,
        )
    where = view.nodes[slot.node_id].name if slot.node_id else slot.number
    return Beside(against=f"it waits until {name}.{where}, {whose}, has a node")


def end_cut_off(state: PassState, service_id: ServiceId) -> None:
    """Stop the service's tasks whose main containers have ended or are stopping.

    Their successors start beside the new main containers.
    """
    view = state.view
    for task_id in sorted(view.tasks_by_service.get(service_id, ())):
        task = state.view.tasks[task_id]
        if task.is_live and is_cut_off(state.view, task):
            state.do(SetDesired(task_id=task_id, desired=DesiredState.SHUTDOWN))


# --- tasks that run without a service that they need ----------------------------------------------
# A task is placed beside that service (`affinity`), but the other task may leave the node later.


def needed_by(view: View, service: Service) -> tuple[str, ...]:
    """Return the other services that must run on the node of each task of this service."""
    return _needed(view, service.spec.name, service.spec.task)


def missing(view: View, task: Task) -> str:
    """Return the first service that must run on the task's node but does not; empty if all do."""
    if task.node_id is None:
        return ""
    names = _needed(view, task.service_name, view.spec_of(task).task)
    return next((name for name in names if not _is_on(view, name, task.node_id)), "")


def is_left_behind(view: View, task: Task) -> bool:
    """Return whether a service that the task needs beside it runs on other nodes only.

    Tasks that will leave their own node do not count. Otherwise two services that need each other
    could change places for ever.
    """
    name = missing(view, task)
    return bool(name) and any(_stays(view, other) for other in _tasks_of(view, name))


def alone(view: View, service: Service, name: str) -> list[Task]:
    """Return the service's live tasks on nodes without the named service, by id.

    Return none if the named service runs on no node where it stays.
    """
    others = _tasks_of(view, name)
    if not any(_stays(view, other) for other in others):
        return []
    nodes = {other.node_id for other in others if other.is_live}
    found = (task for task in view.tasks_of(service.id) if task.is_live and task.node_id)
    return sorted((task for task in found if task.node_id not in nodes), key=lambda task: task.id)


def _needed(view: View, name: str, spec: TaskSpec) -> tuple[str, ...]:
    """Return the targets of the required affinities. Those of sidecars count: they share a node."""
    if not spec.placement.affinities and name not in view.dependents:
        return ()
    rules = with_sidecars(view, name, spec).placement.affinities
    return tuple(
        rule.service
        for rule in rules
        if rule.is_required and not rule.is_apart and rule.service != name
    )


def _is_on(view: View, name: str, node_id: NodeId) -> bool:
    rows = (view.tasks[task_id] for task_id in view.tasks_by_node.get(node_id, ()))
    return any(task.is_live and task.service_name == name for task in rows)


def _stays(view: View, task: Task) -> bool:
    """Return whether the task runs, is healthy and will stay on its node."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    if node is None or node.state is not NodeState.READY:
        return False
    is_calm = node.availability is not Availability.DRAIN and not task.leaves
    return task.is_live and task.is_healthy and is_calm


def _tasks_of(view: View, name: str) -> list[Task]:
    service = view.service_named(name)
    return [] if service is None else view.tasks_of(service.id)
