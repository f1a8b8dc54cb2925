"""Decide whether the cause for which a rollout has paused is gone."""

from collections.abc import Sequence

from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.settled_slots import SettledSlots
from meshswarm.control.rollouts.turns import (
    MAX_OBSTACLES,
    began_ms,
    is_well,
    key_of,
    obstacle,
    policy_of,
    standing_of,
)
from meshswarm.control.services.crash_loops import failures, longest_failed_ms
from meshswarm.control.services.dependencies import unmet
from meshswarm.control.services.slots import Slot, is_outdated
from meshswarm.model.rollout import Rollout, RolloutReason
from meshswarm.model.service import Service
from meshswarm.model.task import DesiredState, TaskState

RECOVERY_MS = 30_000
"""The least time for which a task must run in a slot that has failed, before the rollout trusts
the revision with further slots."""


def has_recovered(
    state: PassState,
    service: Service,
    rollout: Rollout,
    slots: Sequence[Slot],
    counted: SettledSlots,
) -> bool:
    """Return whether a rollout that has paused for failures can continue.

    If time alone may change the result, the pass is repeated then.
    """
    failed = frozenset(rollout.failed)
    known = state.slots_of(service.id)
    numbers = {*(int(key) for key in failed if key.isdecimal()), *known.finished.troubled}
    at_rest = [] if service.spec.mode.is_global else known.numbered(sorted(numbers))
    suspects = [
        slot
        for slot in {key_of(slot): slot for slot in (*at_rest, *slots)}.values()
        if not slot.is_left and (key_of(slot) in failed or _has_failed(slot, service))
    ]
    if not all(_runs_well(state, service, slot) for slot in suspects):
        return False
    if rollout.reason is RolloutReason.TASKS_FAILED:
        return bool(suspects)  # the removal of the failed slots says nothing about the revision
    standing = standing_of(state, service, slots, counted)
    if standing.busy or any(_was_stuck(slot, rollout) for slot in standing.outdated):
        return False
    if not standing.outdated:
        return _has_a_well_slot(state, service, slots)
    if unmet(state.view, service, for_rollout=True) is not None:
        return False
    return any(not obstacle(state, service, slot) for slot in standing.outdated[:MAX_OBSTACLES])


def _has_failed(slot: Slot, service: Service) -> bool:
    """Return whether a task of the current revision has ended there, other than by completing at
    its first attempt."""
    states = [task.status.state for task in slot.tasks if task.revision == service.revision]
    return states != [TaskState.COMPLETE] and failures(slot) > 0 and not is_outdated(slot, service)


def _was_stuck(slot: Slot, rollout: Rollout) -> bool:
    """Return whether the slot's new task had a node, and was still fetching at the pause.

    The pause has stopped that task, so nothing shows that the next one would be quicker.
    """
    return any(
        task.revision == rollout.revision
        and task.node_id is not None
        and task.created_at_ms >= rollout.progressed_at_ms
        and task.desired is DesiredState.SHUTDOWN
        for task in slot.tasks
    )


def _has_a_well_slot(state: PassState, service: Service, slots: Sequence[Slot]) -> bool:
    """Return whether a slot shows that the revision works. Slots at rest are not in `slots`."""
    known = state.slots_of(service.id)
    some = (*slots, *known.first_under_way(MAX_OBSTACLES))
    return bool(known.finished.well) or any(is_well(state, service, slot) for slot in some)


def _runs_well(state: PassState, service: Service, slot: Slot) -> bool:
    """Return whether the slot's new task has completed, or has outlived the failed ones by far."""
    if is_outdated(slot, service) or not is_well(state, service, slot):
        return False
    if slot.live is None:
        return True
    monitor_ms = round(1_000 * policy_of(state.view, service).monitor_s)
    watched_ms = max(RECOVERY_MS, monitor_ms, 2 * longest_failed_ms(slot, service.revision))
    return state.is_due(service.id, began_ms(slot.live, state.now_ms) + watched_ms)
