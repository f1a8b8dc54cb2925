"""End the tasks of removed and stopped services, in the order of their dependencies."""

from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.rollout import carry_on
from meshswarm.control.services.dependencies import has_stopping_dependents, is_still_needed
from meshswarm.control.services.restart import stays_down
from meshswarm.control.services.slot_steps import remove
from meshswarm.ids import ServiceId
from meshswarm.model.service import Service
from meshswarm.model.task import DesiredState, Reason
from meshswarm.store.commands import SetDesired

STOP_ORDER_MS = 200
"""How often to check a removed or stopped service that must wait until others have stopped."""


def remove_all(state: PassState, service_id: ServiceId) -> None:
    """Stop the tasks of a removed service, unless other services must stop first."""
    task_id = next(iter(state.view.tasks_by_service.get(service_id, ())), None)
    if task_id is None:
        return
    if is_still_needed(state, service_id, state.view.tasks[task_id].service_name):
        state.look_again(service_id, state.now_ms + STOP_ORDER_MS)
        return
    remove(state, state.slots_of(service_id).first_others(state.commands_left + 1))


def halt(state: PassState, service: Service) -> None:
    """End the tasks of a stopped service, after those of its stopped dependents.

    The rows stay as history, so the nodes keep their logs and unnamed volumes.
    """
    slots = state.slots_of(service.id).everyone()
    if any(slot.live for slot in slots) and has_stopping_dependents(state.view, service):
        state.look_again(service.id, state.now_ms + STOP_ORDER_MS)
        return
    state.do_each(
        [
            SetDesired(task_id=task.id, desired=DesiredState.SHUTDOWN, reason=Reason.STOPPED)
            for slot in slots
            for task in slot.tasks
            if task.desired <= DesiredState.RUNNING and (task.is_live or task is slot.latest)
        ]
    )
    # A task that was shut down earlier cannot get `Reason.STOPPED`, so it might never restart.
    policy, marked = service.spec.task.restart, state.slots_of(service.id).everyone()
    bare = (slot for slot in marked if not slot.tasks[-1].status.has_unnamed_volumes)
    ended = (slot for slot in bare if slot.tasks[-1].desired is DesiredState.SHUTDOWN)
    remove(state, [slot for slot in ended if stays_down(slot, policy, service.revision)])
    carry_on(state, service, [])
