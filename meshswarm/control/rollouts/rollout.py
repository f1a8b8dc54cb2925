"""Track a rollout: count failures, keep deadlines, and end it, pause it or roll back.

All state is in rows: the tasks, and the rollout with its counts and the time of its last progress.
So a new leader continues where the old one stopped.
"""

from collections.abc import Sequence

from attrs import evolve

from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.recovery import has_recovered
from meshswarm.control.rollouts.settled_slots import NOTHING, SettledSlots
from meshswarm.control.rollouts.turns import (
    SlotStanding,
    began_ms,
    is_out_of_reach,
    key_of,
    obstacle,
    policy_of,
    standing_of,
    trial_ms,
)
from meshswarm.control.services.crash_loops import watch_s
from meshswarm.control.services.dependencies import held_since_ms, runs_to_its_end, unmet
from meshswarm.control.services.slots import Slot, is_on_unready_node
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.model.rollout import (
    FailureAction,
    Rollout,
    RolloutPhase,
    RolloutReason,
    UpdatePolicy,
)
from meshswarm.model.service import RestartCondition, Service
from meshswarm.model.task import STOPPED_OUTSIDE, DesiredState, Health, Reason, Task, TaskState
from meshswarm.store.commands import RevertService, SetDesired, SetRollout
from meshswarm.store.view import View


def carry_on(
    state: PassState, service: Service, slots: Sequence[Slot], counted: SettledSlots = NOTHING
) -> None:
    """Update the service's rollout, and end it, pause it or roll back as its policy says.

    `slots` are all slots of the service except those in `counted`.
    """
    rollout = state.view.rollouts.get(service.id)
    if rollout is None:
        return
    if rollout.rejection:
        _reject(state, service, rollout, slots)
    elif rollout.phase.is_active:
        _advance(state, service, rollout, slots, counted)
    elif rollout.has_failed and has_recovered(state, service, rollout, slots, counted):
        _write(state, _continued(rollout, state.now_ms))


def _advance(
    state: PassState,
    service: Service,
    rollout: Rollout,
    slots: Sequence[Slot],
    counted: SettledSlots,
) -> None:
    """Record the failures and the progress of an active rollout, and act on them."""
    policy = policy_of(state.view, service)
    failures = {
        key_of(slot): why
        for slot in slots
        if (why := _failure(state, service, rollout, slot)) is not None
    }
    keys = {key_of(slot) for slot in slots}
    count = len(slots) if service.spec.mode.is_global else service.spec.replicas
    failed = {key for key in (*rollout.failed, *failures) if key in keys or key in counted}
    after = evolve(rollout, failed=tuple(sorted(failed)))
    if len(failed) > policy.max_failure_ratio * count:
        message = too_many_failed(service, policy, after.failed, failures, count)
        if policy.failure_action is not FailureAction.CONTINUE:
            _give_up(state, after, policy, RolloutReason.TASKS_FAILED, message)
            return
    if after != rollout:
        # A tolerated failure counts as progress: the next slots get a deadline of their own.
        after = evolve(after, progressed_at_ms=state.now_ms)
        _write(state, after)
    _take_back(state, service, rollout, slots)
    standing = standing_of(state, service, slots, counted)
    after = _counted(state, after, policy, standing)
    if _is_whole(state, service, count, after, standing):
        after = _completed(after, count)
    elif after.slots_left == 0 and standing.outdated and not standing.busy:
        after = _after_step(after, standing.all_outdated, count)
    elif _is_at_work(state, service, standing):
        # No deadline applies, but the services that wait for the completion may go away.
        state.look_again(service.id, state.now_ms + round(policy.progress_deadline_s * 1_000))
    else:
        held_ms = held_since_ms(state.view, service, state.now_ms)
        deadline_ms = max(after.progressed_at_ms, after.not_before_ms, held_ms)
        deadline_ms += round(policy.progress_deadline_s * 1_000)
        if state.is_due(service.id, deadline_ms):
            message = why_stuck(state, service, policy, standing)
            _give_up(state, after, policy, RolloutReason.NO_PROGRESS, message)
            return
    if after != state.view.rollouts[service.id]:
        _write(state, after)


def spend_turns(state: PassState, service: Service, turns: int) -> None:
    """Count these slots as renewed. A step-by-step rollout pauses after a number of them."""
    rollout = state.view.rollouts.get(service.id)
    if turns and rollout is not None and rollout.slots_left is not None:
        _write(state, evolve(rollout, slots_left=max(0, rollout.slots_left - turns)))


# --- failures ---------------------------------------------------------------------------------


def _reject(state: PassState, service: Service, rollout: Rollout, slots: Sequence[Slot]) -> None:
    """Give up a rollout whose tasks fail requests, and stop those beside a healthy old task."""
    for slot in slots:
        has_old = any(
            task.is_healthy and task.revision != service.revision for task in slot.surplus
        )
        if has_old and slot.live is not None and slot.live.revision == service.revision:
            state.do(SetDesired(task_id=slot.live.id, desired=DesiredState.SHUTDOWN))
    if rollout.phase.is_active:
        policy = policy_of(state.view, service)
        _give_up(state, rollout, policy, RolloutReason.TASKS_FAILED, rollout.rejection)


def _take_back(state: PassState, service: Service, rollout: Rollout, slots: Sequence[Slot]) -> None:
    """Stop new tasks that did not get healthy in time beside old tasks that are healthy.

    The old tasks stay, and other slots have their turn. These slots are tried again after all
    others.
    """
    for slot in slots:
        task = slot.live
        if task is None or not any(task.is_healthy for task in slot.surplus):
            continue
        if not is_out_of_reach(state, service, slot) and _is_late(state, service, rollout, slot):
            state.do(SetDesired(task_id=task.id, desired=DesiredState.SHUTDOWN))


def _failure(state: PassState, service: Service, rollout: Rollout, slot: Slot) -> str | None:
    """Return how a task of this rollout failed in the slot since the phase began; None if none
    did."""
    if _is_stranded(state.view, service, slot.live):
        again = f"`meshswarm service restart {service.spec.name}` runs it again elsewhere"
        return f"its node is down; {again}"
    if is_out_of_reach(state, service, slot):
        return None
    policy = policy_of(state.view, service)
    for task in slot.tasks:
        if task.revision != service.revision or task.created_at_ms < rollout.since_ms:
            continue
        if task.status.state.is_terminal and _has_failed(state, task, policy):
            return task.status.message or task.status.reason.value or task.status.state.label
    live = slot.live
    if live is None or not _is_late(state, service, rollout, slot):
        return None
    said = f": {live.status.message}" if live.status.message else ""
    waited = f"it is {live.status.state.label} and not healthy"
    return f"{waited} after {policy.healthy_deadline_s:g} s{said}"


def _is_stranded(view: View, service: Service, task: Task | None) -> bool:
    """Return whether the task is a migration on a node that is down, and nothing replaces it."""
    if task is None or task.node_id is None or task.revision != service.revision:
        return False
    is_once = service.spec.task.restart.condition is RestartCondition.NONE
    return is_once and is_lost(view, task.node_id) and runs_to_its_end(view, service)


def _is_late(state: PassState, service: Service, rollout: Rollout, slot: Slot) -> bool:
    """Return whether the slot's new task should be healthy by now and is not.

    If its deadline is still to come, the pass is repeated then.
    """
    live = slot.live
    if live is None or live.revision != service.revision or live.is_healthy:
        return False
    if live.status.reason is Reason.FENCED:  # its node was cut off, and it will be replaced
        return False
    policy = policy_of(state.view, service)
    return state.is_due(service.id, _healthy_by_ms(state, rollout, slot, live, policy))


def _has_failed(state: PassState, task: Task, policy: UpdatePolicy) -> bool:
    """Return whether the end of this task counts as a failure of its revision.

    It does not if somebody stopped the task, if it was lost with its node or completed as its
    restart policy expects, or if it ended by itself after `monitor`, had proved itself, and nobody
    waits for it to complete.
    """
    status = task.status
    if task.desired > DesiredState.RUNNING or status.state is TaskState.LOST:
        return False
    if status.reason in STOPPED_OUTSIDE | {Reason.FENCED, Reason.RUNTIME_UNAVAILABLE}:
        return False
    if status.state is TaskState.COMPLETE:
        condition = state.view.spec_of(task).task.restart.condition
        if condition is not RestartCondition.ANY:
            return False
    never_well = status.health in (Health.STARTING, Health.UNHEALTHY)
    if status.started_at_ms is None or never_well or status.reason is Reason.UNHEALTHY:
        return True
    if runs_to_its_end(state.view, state.view.services[task.service_id]):
        return True
    watched_ms = max(policy.monitor_s * 1_000, trial_ms(task, policy) or 0)
    return status.since_ms - status.started_at_ms < watched_ms


def _healthy_by_ms(
    state: PassState, rollout: Rollout, slot: Slot, task: Task, policy: UpdatePolicy
) -> int:
    """Return the task's deadline for being healthy. Time spent waiting for its predecessor does not
    count."""
    specs = [state.view.spec_of(other).task for other in slot.tasks if other is not task]
    grace_s = max((spec.stop_grace_period_s for spec in specs), default=0.0)
    began = max(task.created_at_ms, task.not_before_ms, rollout.since_ms)
    return began + round((grace_s + policy.healthy_deadline_s) * 1_000)


def _give_up(
    state: PassState, rollout: Rollout, policy: UpdatePolicy, reason: RolloutReason, message: str
) -> None:
    """Roll back if the policy says so and an earlier revision was stable; else pause.

    A migration is not rolled back: the completion of its old revision would let the new revisions
    of its dependents start.
    """
    goes_back = (
        rollout.is_undone_by_failure(policy)
        and rollout.stable_revision != rollout.revision
        and not runs_to_its_end(state.view, state.view.services[rollout.service_id])
    )
    if goes_back:
        message = f"the new version was given up: {message}"
        state.revert(
            RevertService(
                service_id=rollout.service_id,
                edition=rollout.edition,
                reason=reason,
                message=message,
                with_names=True,
            )
        )
        return
    phase = RolloutPhase.PAUSED
    if rollout.phase.goes_back:
        phase = RolloutPhase.ROLLBACK_PAUSED
        message = f"the rollback failed: {message}"
    _write(state, evolve(rollout, phase=phase, reason=reason, message=message))


# --- progress ---------------------------------------------------------------------------------


def _counted(
    state: PassState, rollout: Rollout, policy: UpdatePolicy, standing: SlotStanding
) -> Rollout:
    """Return the rollout with the number of slots that are well.

    One more such slot restarts the progress deadline and the delay.
    """
    well = standing.all_well
    if well <= rollout.well:
        return evolve(rollout, well=well)
    not_before_ms = state.now_ms + round(policy.delay_s * 1_000) if policy.delay_s else 0
    return evolve(rollout, well=well, progressed_at_ms=state.now_ms, not_before_ms=not_before_ms)


def _is_whole(
    state: PassState,
    service: Service,
    slots: int,
    rollout: Rollout,
    standing: SlotStanding,
) -> bool:
    """Return whether nothing is left to renew or to watch.

    Failed slots and slots that nobody can reach are not waited for.
    """
    ahead = [slot for slot in standing.outdated if not is_on_unready_node(state.view, slot)]
    if any(key_of(slot) not in rollout.failed for slot in (*ahead, *standing.busy)):
        return False
    if slots and (rollout.awaits_answers or not standing.all_well) and not rollout.failed:
        return False  # no slot has shown yet whether the revision works
    policy = policy_of(state.view, service)
    watched_until_ms = max(
        (
            began_ms(slot.live, state.now_ms) + round(watch_s(policy, slot.live) * 1_000)
            for slot in standing.well
            if slot.live is not None and slot.live.created_at_ms >= rollout.started_at_ms
        ),
        default=0,
    )
    return state.is_due(service.id, watched_until_ms)


def _is_at_work(state: PassState, service: Service, standing: SlotStanding) -> bool:
    """Return whether the rollout waits for a running migration, which may take any time."""
    running = (slot.live is not None and slot.live.is_healthy for slot in standing.busy)
    return runs_to_its_end(state.view, service) and any(running)


def _continued(rollout: Rollout, now_ms: int) -> Rollout:
    """Return the paused rollout as it continues by itself. Its failures are forgotten."""
    return evolve(
        rollout,
        phase=RolloutPhase.ROLLING_BACK if rollout.phase.goes_back else RolloutPhase.UPDATING,
        reason=RolloutReason.NONE,
        message="the cause of its pause is gone",
        progressed_at_ms=now_ms,
        failed=(),
    )


def _completed(rollout: Rollout, slots: int) -> Rollout:
    """Return the rollout as it ends. After a rollback it keeps the reason for going back."""
    if rollout.phase.goes_back:
        return evolve(rollout, phase=RolloutPhase.ROLLED_BACK, slots_left=None)
    failed = f", and {len(rollout.failed)} failed on the way" if rollout.failed else ""
    return evolve(
        rollout,
        phase=RolloutPhase.COMPLETED,
        reason=RolloutReason.DONE,
        message=f"{rollout.well} of {slots} slots have the wanted version{failed}",
        slots_left=None,
    )


def _after_step(rollout: Rollout, ahead: int, slots: int) -> Rollout:
    """Return the rollout as it pauses after a step."""
    phase = RolloutPhase.ROLLBACK_PAUSED if rollout.phase.goes_back else RolloutPhase.PAUSED
    message = f"its step is done: {slots - ahead} of {slots} slots have the wanted version"
    return evolve(rollout, phase=phase, reason=RolloutReason.STEP_DONE, message=message)


def _write(state: PassState, rollout: Rollout) -> None:
    state.do(
        SetRollout(
            service_id=rollout.service_id,
            edition=rollout.edition,
            phase=rollout.phase,
            reason=rollout.reason,
            message=rollout.message,
            well=rollout.well,
            progressed_at_ms=rollout.progressed_at_ms,
            not_before_ms=rollout.not_before_ms,
            failed=rollout.failed,
            slots_left=rollout.slots_left,
        )
    )


# --- why a rollout has failed, in words -----------------------------------------------------------


MAX_QUOTED = 200
"""A rollout's message quotes at most this many characters of a failed task's message."""


def too_many_failed(
    service: Service,
    policy: UpdatePolicy,
    failed: Sequence[str],
    failures: dict[str, str],
    slots: int,
) -> str:
    """Return why the rollout has failed, with the first failure."""
    bearable = int(policy.max_failure_ratio * slots)
    found = next(((key, failures[key]) for key in failed if key in failures), None)
    example = f": {service.spec.name}.{found[0]}: {found[1][:MAX_QUOTED]}" if found else ""
    return f"{len(failed)} of {slots} slots failed, more than the {bearable} allowed{example}"


def why_stuck(
    state: PassState, service: Service, policy: UpdatePolicy, standing: SlotStanding
) -> str:
    """Return why the rollout makes no progress, as far as the slots show it."""
    what = f"no further slot became healthy for {policy.progress_deadline_s:g} s"
    for slot in standing.busy:
        task = slot.live or slot.latest
        if task is not None:
            said = task.status.message or f"it is {task.status.state.label}"
            return f"{what}: {service.spec.name}.{key_of(slot)}: {said[:MAX_QUOTED]}"
    held = unmet(state.view, service, for_rollout=True)
    if held is not None:
        return f"{what}: it {held.message[:MAX_QUOTED]}"
    for slot in standing.outdated:
        against = obstacle(state, service, slot)
        if against:
            return f"{what}: the new version finds no node: {against[:MAX_QUOTED]}"
    return what
