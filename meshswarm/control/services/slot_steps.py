"""Remove, continue or fill one slot. Jobs and all other services share these steps."""

from collections.abc import Iterable, Sequence

from meshswarm.control.nodes.drain import is_overdue
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.beside import judge_on, place_beside
from meshswarm.control.scheduling.filters import granted, holds
from meshswarm.control.scheduling.preempt import preempt_for
from meshswarm.control.scheduling.sidecars import with_main_services
from meshswarm.control.services.host_names import next_name
from meshswarm.control.services.restart import Successor, restart_of, successor
from meshswarm.control.services.slots import Slot, slots_of, was_interrupted, without_trials
from meshswarm.control.volumes.transfer_locks import locked_nodes
from meshswarm.ids import NodeId, TaskId, digest_id
from meshswarm.model.node import Availability, Node
from meshswarm.model.resources import DeviceGrant
from meshswarm.model.service import Service
from meshswarm.model.task import DesiredState, Reason, Task
from meshswarm.store.commands import CreateTask, ForgetTask, SetDesired
from meshswarm.store.lookups.replacements import clients_of, is_replaced
from meshswarm.store.view import View


def slots_by_node(
    state: PassState, service: Service, slots: Sequence[Slot]
) -> tuple[list[Slot], list[Slot]]:
    """Return a global service's slots, one for each node where it belongs, and the slots to remove.

    On a drained node the service's task is the last to go, or goes at the deadline: the other tasks
    there may need it.
    """
    service = with_main_services(state.view, service)
    wanted_on = {node.id for node in state.view.sorted_nodes() if belongs_on(service, node)}
    present = {slot.node_id: slot for slot in slots if slot.number == 0 and slot.node_id}
    wanted_on |= {
        node_id
        for node_id, slot in present.items()
        if node_id not in wanted_on
        and slot.live is not None
        and _is_needed(state, service, slot.live)
    }
    unwanted = [slot for slot in slots if slot.number or slot.node_id not in wanted_on]
    wanted = [
        present.get(node_id, Slot(number=0, node_id=node_id)) for node_id in sorted(wanted_on)
    ]
    return wanted, unwanted


def _is_needed(state: PassState, service: Service, task: Task) -> bool:
    """Return whether a global service's task must stay on its drained node, since others are still
    there."""
    view, node = state.view, state.view.nodes.get(task.node_id or NodeId(""))
    if node is None or node.availability is not Availability.DRAIN:
        return False
    if not _fits(service, node) or is_overdue(view, task, state.now_ms):
        return False
    if node.drain_by_ms:
        state.look_again(service.id, node.drain_by_ms)
    rows = (view.tasks[task_id] for task_id in view.tasks_by_node.get(node.id, ()))
    return any(row.slot and not row.status.state.is_terminal for row in rows)


def slots_wanted(view: View, service: Service) -> list[Slot]:
    """Return the slots that the service should have, including those without a task."""
    present = [slot for slot in slots_of(view.tasks_of(service.id)) if not slot.is_left]
    if service.spec.mode.is_global:
        service = with_main_services(view, service)
        by_node = {slot.node_id: slot for slot in present if slot.number == 0}
        return [
            by_node.get(node.id, Slot(number=0, node_id=node.id))
            for node in view.sorted_nodes()
            if belongs_on(service, node)
        ]
    taken = {slot.number: slot for slot in present if slot.number}
    missing = service.spec.replicas - len(taken)
    free = [n for n in range(1, service.spec.replicas + 1) if n not in taken][: max(0, missing)]
    return sorted([*taken.values(), *(Slot(number=n) for n in free)], key=lambda slot: slot.number)[
        : service.spec.replicas
    ]


def belongs_on(service: Service, node: Node) -> bool:
    """Return whether a global service has a slot on the node, even if the node is down."""
    is_meant = node.availability is not Availability.DRAIN and not node.is_witness
    return is_meant and _fits(service, node)


def _fits(service: Service, node: Node) -> bool:
    return all(holds(constraint, node) for constraint in service.spec.task.constraints)


def remove(state: PassState, slots: Iterable[Slot]) -> None:
    """Stop the running tasks in the slots, and forget the ended ones."""
    over: list[ForgetTask] = []
    running: list[SetDesired] = []
    for slot in slots:
        for task in slot.tasks:
            if task.status.state.is_terminal:
                over.append(ForgetTask(task_id=task.id))
            elif task.desired < DesiredState.REMOVE:
                running.append(SetDesired(task_id=task.id, desired=DesiredState.REMOVE))
    state.do_each(over)
    state.do_each(running)


def keep(
    state: PassState, service: Service, slot: Slot, *, is_held_back: bool = False
) -> CreateTask | None:
    """Let the slot's task start when it may, or draft the task that replaces it.

    With `is_held_back`, the slot continues with its old revision.
    """
    live = slot.live
    if live is None:
        rollout = state.view.rollouts.get(service.id)
        is_paused = rollout is not None and rollout.phase.is_paused
        tried = without_trials(slot) if is_paused or is_held_back else slot
        latest, revision = tried.latest, service.revision
        if latest is not None and (is_held_back or (is_paused and was_interrupted(latest))):
            revision = latest.revision
        spec = state.view.spec_of(latest).task if latest else service.spec.task
        following = successor(tried, restart_of(service, spec), revision, state.now_ms)
        return None if following is None else draft(state, service, slot, following)
    if live.is_ahead and slot.surplus:
        return None
    if live.is_ahead and slot.stopping:
        state.do(SetDesired(task_id=live.id, desired=DesiredState.READY))
    elif live.desired < DesiredState.RUNNING and not slot.stopping:
        if live.not_before_ms > state.now_ms:
            state.look_again(service.id, live.not_before_ms)
        elif not starts_later(state, service, slot, live):
            state.do(SetDesired(task_id=live.id, desired=DesiredState.RUNNING))
    return None


def end_delays(state: PassState, service: Service) -> None:
    """Stop the tasks that wait after a failure, if a user has asked since then to try again.

    A task that follows a stopped one starts without a delay.
    """
    if not service.retried_at_ms:
        return
    for task in state.slots_of(service.id).restless_rows():
        is_waiting = task.is_live and task.not_before_ms > state.now_ms
        if is_waiting and task.created_at_ms <= service.retried_at_ms:
            state.do(SetDesired(task_id=task.id, desired=DesiredState.SHUTDOWN))


def draft(
    state: PassState,
    service: Service,
    slot: Slot,
    following: Successor,
    replaces: Task | None = None,
) -> CreateTask | None:
    """Return the slot's next task; None if the task must be on a certain node and that node does
    not take it.

    The scheduler chooses the node, except for global services and sidecars. `replaces` is a task
    that runs on until the new one is fetched, and then leaves its resources to it.
    """
    view, before = state.view, slot.stopping
    latest = slot.latest.id if slot.latest else ""
    # The term differs after a recovery, which may use the indexes of lost entries again.
    moment = (view.term, view.index)
    task_id = TaskId(digest_id(service.id, slot.number, slot.node_id or "", *moment, latest))
    devices: tuple[DeviceGrant, ...] = ()
    spec, node_id, main = view.revisions[service.id][following.revision].task, slot.node_id, None
    leaving = [task.id for task in before if task.ending is not Reason.PREEMPTED]
    leaving += [replaces.id] if replaces else []
    if spec.main_service is not None:
        if any(task.ending is Reason.PREEMPTED for task in before):
            return None  # the node's free capacity is meant for the task that preempts this one
        beside = place_beside(state, service, slot, spec, leaving)
        if beside.node is None or beside.against:
            if beside.node is not None:
                preempt_for(state, service, spec, [task_id], only=(beside.node.id,))
            return None
        node_id, main = beside.node.id, beside.main
        devices = granted(beside.node, spec, beside.load)
    elif slot.node_id is not None:
        node = view.nodes[slot.node_id]
        load, refusal = judge_on(state, service, slot, spec, node, leaving)
        if refusal is not None:
            preempt_for(state, service, spec, [task_id], only=(node.id,))
            return None
        devices = granted(node, spec, load)
    if node_id in locked_nodes(view, spec, service.spec.name, slot.number):
        return None
    reason, message = following.reason, following.message
    if before and not message:
        reason = Reason.WAITS_FOR_PREDECESSOR
        message = f"waits until {before[-1].name} has stopped"
    desired = DesiredState.READY if message else DesiredState.RUNNING
    serving = [task for task in slot.tasks if task.is_live and not replaces]
    return CreateTask(
        task_id=task_id,
        service_id=service.id,
        service_version=service.version,
        slot=slot.number,
        revision=following.revision,
        node_id=node_id,
        network_task=main.id if main else None,
        hostname=next_name(view, service.spec, slot, spec, serving),
        desired=DesiredState.FETCHED if replaces else desired,
        attempt=following.attempt,
        not_before_ms=following.not_before_ms,
        reason=reason,
        message=message,
        devices=devices,
    )


# --- starting an app after its database, when both return from a move or a restore ----------------


START_ORDER_MS, ORDER_LOOK_MS = 60_000, 200
"""How long a moved task waits for the services that it needs, and how often it looks at them."""


def starts_later(state: PassState, service: Service, slot: Slot, task: Task) -> bool:
    """Return whether the task follows a move or a restore, and a service that it needs is not back.

    Until the task has a node, such a service may still have to stop.
    """
    view = state.view
    if not (service.spec.stack and slot.dead and slot.dead[-1].ending is Reason.VOLUME_TRANSFER):
        return False
    needed = [x for x in view.services_of(service.spec.stack) if service.id in clients_of(view, x)]
    if task.node_id is None:
        return bool(needed)
    is_late = state.now_ms >= task.status.since_ms + START_ORDER_MS
    if is_late or not any(is_replaced(view, other) for other in needed):
        return False
    state.look_again(service.id, state.now_ms + ORDER_LOOK_MS)
    return True
