"""Delete the rows of ended tasks: those that exceed the history of their slot, and those of slots
that are being removed."""

from meshswarm.control.pass_state import PassState
from meshswarm.control.services.dependencies import is_still_needed
from meshswarm.control.services.idle_slots import HISTORY
from meshswarm.control.services.restart import history_of
from meshswarm.ids import ServiceId
from meshswarm.model.task import DesiredState
from meshswarm.store.commands import ForgetTask


def reap(state: PassState, service_id: ServiceId) -> None:
    """Forget the service's ended tasks that are no longer of interest."""
    slots = state.slots_of(service_id).ended(state.commands_left + 1)
    if not slots:
        return
    service = state.view.services.get(service_id)
    if service is None and is_still_needed(state, service_id, slots[0].tasks[0].service_name):
        return  # a migration's rows keep the database up until the migration's dependents stop
    keep = 0 if service is None else history_of(service.spec.task.restart, HISTORY)
    forgotten: list[ForgetTask] = []
    for slot in slots:
        unwanted = [task for task in slot.dead if task.desired is DesiredState.REMOVE]
        history = [task for task in slot.dead if task.desired is not DesiredState.REMOVE]
        rows = [*unwanted, *history[: max(0, len(history) - keep)]]
        forgotten += [ForgetTask(task_id=task.id) for task in rows]
    state.do_each(forgotten)
