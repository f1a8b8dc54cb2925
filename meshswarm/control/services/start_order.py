"""Start an app after its database when both come back from a move or a restore."""

from meshswarm.control.pass_state import PassState
from meshswarm.control.services.slots import Slot
from meshswarm.model.service import Service
from meshswarm.model.task import Reason, Task
from meshswarm.store.lookups.replacements import clients_of, is_replaced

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
