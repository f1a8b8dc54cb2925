"""Decide why a volume group must leave a primary that is up, and whether it has run elsewhere."""

from collections.abc import Iterator

from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.turns import began_ms
from meshswarm.control.services.crash_loops import failures, last_failure
from meshswarm.control.services.dependencies import runs_to_its_end
from meshswarm.control.services.restart import is_failure, stays_down
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.services.slots import Slot
from meshswarm.control.standby.candidates import can_own, is_only_manager
from meshswarm.control.standby.capacity import lack_on_primary
from meshswarm.control.standby.standbys import is_being_replaced, may_have_to_take_over
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.formats.text_codes import CROWDED, FAILING
from meshswarm.ids import NodeId
from meshswarm.model.node import Availability, NodeState
from meshswarm.model.service import RuntimeKind, Service
from meshswarm.model.standby import VolumeGroup
from meshswarm.model.task import TaskState
from meshswarm.store.lookups.standby import why_cannot_start
from meshswarm.store.lookups.streams import why_no_groups
from meshswarm.store.topics.standby import CloseFailback
from meshswarm.store.view import View

FAILURES = 4
"""After this many failures of a task in a row, its volume group tries another node."""

TRIAL_MS = 86_400_000
"""A volume group tries another node for that reason only once within this time."""

WORKED_MS = 120_000
"""Tasks that have been healthy for this time can work with their data."""


def cause_to_leave(view: View, row: VolumeGroup, now_ms: int) -> str:
    """Return what keeps the primary from serving the group, as a clause; "" if nothing does."""
    primary = view.nodes[row.primary]
    if primary.is_unhealthy_for_groups:
        return primary.why_unhealthy
    if primary.state is NodeState.UNSTABLE:
        return "it went down again and again"
    if lack_on_primary(view, row):
        return CROWDED
    if why_cannot_start(view, row, row.primary) and is_failing(view, row):
        return "it could not start the tasks"
    was_tried = any(
        switch.cause == FAILING and now_ms < switch.at_ms + TRIAL_MS for switch in row.history
    )
    is_due = not was_tried and any(_fails_here(view, row, *slot) for slot in _slots(view, row))
    return FAILING if is_due else ""


def is_unsuited(view: View, row: VolumeGroup) -> bool:
    """Return whether the primary is drained, shuts down, or no longer meets the constraints."""
    primary = view.nodes[row.primary]
    if primary.availability is Availability.DRAIN or primary.is_shutting_down:
        return True
    # An engine that does not answer makes its node unhealthy once that has lasted.
    has_pool = not why_no_groups(primary, streams=row.policy.streams)
    is_judged = has_pool and RuntimeKind.DOCKER in primary.description.runtimes
    return is_judged and not can_own(view, row)(primary)


def stays_in_shutdown(view: View, row: VolumeGroup) -> bool:
    """Return whether the primary is the only manager, and shuts down without a drain or a move.

    On any other node, the tasks would lose their lease as soon as that host is off.
    """
    primary = view.nodes[row.primary]
    is_asked = row.moves_to is not None or primary.availability is Availability.DRAIN
    return primary.is_shutting_down and not is_asked and is_only_manager(view, primary)


def _fails_here(view: View, row: VolumeGroup, service: Service, slot: Slot) -> bool:
    """Return whether the slot's last tasks have failed on the primary, outside of any release."""
    rollout = view.rollouts.get(service.id)
    if failures(slot) < FAILURES or (rollout is not None and rollout.is_under_way):
        return False
    if slot.live is None:
        is_waiting = stays_down(slot, service.spec.task.restart, service.revision) is None
    else:
        is_waiting = slot.live.status.state < TaskState.RUNNING
    last = slot.dead[-2:]
    return is_waiting and all(task.node_id == row.primary and is_failure(task) for task in last)


def _slots(view: View, row: VolumeGroup) -> Iterator[tuple[Service, Slot]]:
    """Yield the slots that are meant to keep running with the group's volumes."""
    for service in filter(None, map(view.service_named, row.services)):
        if service.spec.mode.is_job or runs_to_its_end(view, service):
            continue
        for slot in slots_wanted(view, service):
            if not row.volumes.isdisjoint(volumes_in(service.spec, slot.number)):
                yield service, slot


def working_since_ms(view: View, row: VolumeGroup, now_ms: int) -> int | None:
    """Return since when all tasks with the group's volumes run; None unless all are healthy."""
    tasks = (slot.live or slot.latest for _, slot in _slots(view, row))
    lasting = [
        task for task in tasks if task is None or task.status.state is not TaskState.COMPLETE
    ]
    well = [task for task in lasting if task and task.is_healthy and task.node_id == row.primary]
    if len(well) < len(lasting) or row.takeover is not None:
        return None
    return max((began_ms(task, now_ms) for task in well), default=None)


def is_failing(view: View, row: VolumeGroup) -> bool:
    """Return whether the group cannot be set up, or one of its tasks has failed on the primary."""
    is_blocked = bool(row.obstacle) and not row.is_ready
    failed = (last_failure(slot) for _, slot in _slots(view, row) if failures(slot))
    return is_blocked or any(task is not None and task.node_id == row.primary for task in failed)


def users_of(view: View, row: VolumeGroup) -> list[str]:
    """Return the services that are meant to keep running with the group's volumes."""
    return sorted({service.spec.name for service, _ in _slots(view, row)})


def awaits_copies(view: View, node_id: NodeId, *, must_go: bool) -> bool:
    """Return whether a leaving node stays for a takeover or, unless it must go, for a new copy."""
    rows = (
        row
        for row in view.volume_sets.values()
        if may_have_to_take_over(view, row, node_id)
        or (not must_go and is_being_replaced(view, row, node_id))
    )
    # PostgreSQL is copied only while it runs.
    return any(not row.policy.streams or users_of(view, row) for row in rows)


def close_failback(state: PassState, row: VolumeGroup) -> None:
    """Stop offering a lost primary's data once the tasks have worked without it."""
    since_ms = working_since_ms(state.view, row, state.now_ms) if row.failback_epoch else None
    if since_ms is None:
        return
    if state.now_ms < since_ms + WORKED_MS:
        state.wake(since_ms + WORKED_MS)
    else:
        state.do(CloseFailback(id=row.id))
