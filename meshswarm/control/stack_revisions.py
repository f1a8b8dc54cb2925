"""Decide how the latest revision of each stack ends, and roll the stack back if its deploy asked.

The verdict is read from the rows of the stack's services, so it needs no client and survives a
change of the leader. This step comes last in a pass: it sees the rollouts and runs that the pass
has ended.
"""

from collections.abc import Collection

from attrs import evolve, frozen

from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.turns import began_ms, key_of
from meshswarm.control.services.crash_loops import LOOP_FAILURES, failures, is_stable, last_failure
from meshswarm.control.services.dependencies import runs_to_its_end
from meshswarm.control.services.restart import has_completed, why_over
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.services.slots import Slot, is_on_unready_node, slots_of
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.formats.text_codes import FAILED_JOB, without_output
from meshswarm.ids import Version
from meshswarm.model.job import RunPhase
from meshswarm.model.rollout import Rollout, RolloutReason
from meshswarm.model.service import Service, ServiceSpec, TaskSpec
from meshswarm.model.stack import specs_of
from meshswarm.model.stack_revision import RevisionOutcome, StackRevision
from meshswarm.model.task import Task, TaskState
from meshswarm.store.apply import apply_command
from meshswarm.store.guards.clashes import refuse_clashes
from meshswarm.store.guards.volume_changes import refuse_changed_volumes
from meshswarm.store.handlers.files import is_as_asked
from meshswarm.store.lookups.stack_revisions import (
    find_revision,
    last_succeeded,
    latest_revision,
    restored_spec,
    revisions_of,
)
from meshswarm.store.topics.stack_revisions import RevertStack, SettleRevision
from meshswarm.store.view import View

GRACE_MS = 30_000
"""For this time after a deploy, two kinds of failure do not count: one from before the deploy,
which may be tried again, and the crashes of a new service, which may wait for another one."""


WATCHED_SLOTS = 100
"""The slots of a new service that decide whether it works. The limit keeps a pass short."""

LOOK_MS = 250
"""How often to check whether a new service's running task has become stable."""

_OPEN = (RevisionOutcome.DEPLOYING, RevisionOutcome.FAILED)
_BY_USERS = (RolloutReason.BY_HAND, RolloutReason.STEP_DONE)
_FAILURES = (RolloutReason.TASKS_FAILED, RolloutReason.NO_PROGRESS)


@frozen
class _Verdict:
    outcome: RevisionOutcome
    reason: str = ""


_UNDECIDED = _Verdict(RevisionOutcome.DEPLOYING)
_DONE = _Verdict(RevisionOutcome.SUCCEEDED)
_WORST_FIRST = (
    RevisionOutcome.SUPERSEDED,
    RevisionOutcome.FAILED,
    RevisionOutcome.DEPLOYING,
    RevisionOutcome.SUCCEEDED,
)


def settle_revisions(state: PassState) -> None:
    """Record the outcome of each revision that has one now."""
    if not state.view.stack_revisions:
        return
    latest = (latest_revision(state.view, name) for name in state.view.stacks)
    undecided = [row for row in latest if row is not None and row.outcome in _OPEN]
    for revision in sorted(undecided, key=lambda row: row.key):
        if not state.is_full:
            _settle(state, revision)
        if state.is_full:
            state.wake(state.now_ms)


def _settle(state: PassState, revision: StackRevision) -> None:
    name, version = revision.spec.name, revision.version
    proven = _proven(state.view, revision)
    verdicts = [_of_service(state, revision, spec, proven) for spec in revision.spec.services]
    verdict = min(verdicts, key=lambda verdict: _WORST_FIRST.index(verdict.outcome), default=_DONE)
    if verdict is _UNDECIDED or (revision.outcome is RevisionOutcome.FAILED and verdict != _DONE):
        return
    reason = without_output(verdict.reason)
    if verdict.outcome is RevisionOutcome.FAILED and revision.fallback:
        if _is_migrating(state.view, revision):
            return
        revert = RevertStack(name=name, version=version, reason=reason, with_names=True)
        refusal = _revert(state, revision, revert)
        if refusal is None:
            # New tasks name the versions of their services, which only the commit gives them.
            state.wake(state.now_ms)
            return
        reason = f"the stack was not rolled back, since {refusal.message}; {reason}"
    state.do(SettleRevision(name=name, version=version, outcome=verdict.outcome, reason=reason))


def _revert(state: PassState, failed: StackRevision, revert: RevertStack) -> MeshswarmError | None:
    """Roll the stack back to its fallback. Return the error if a check refuses that."""
    view = state.view
    if (refusal := apply_command(view, revert).outcome.error) is not None:
        return refusal
    stack = restored_spec(view, find_revision(view, revert.name, failed.fallback))
    try:
        refuse_clashes(view, specs_of(stack), stack.name)
        refuse_changed_volumes(view, stack.services, stack.jobs)
    except Conflict as error:
        return error
    state.do(revert)
    return None


def _proven(view: View, revision: StackRevision) -> set[str]:
    """Return the services of the last good revision, except those that were created anew since."""
    good = last_succeeded(revisions_of(view, revision.spec.name)) or revision
    services = filter(None, map(view.service_named, revision.proven))
    return {
        service.spec.name for service in services if service.created_at_ms <= good.created_at_ms
    }


def _has_task(service: Service, revision: StackRevision, task: TaskSpec) -> bool:
    """Return whether the service has this task, with any contents of external files."""
    own = {(file.kind, file.name) for file in revision.files if file.is_own}
    files = (u if (u.kind, u.source) in own else evolve(u, version=Version(0)) for u in task.files)
    return is_as_asked(evolve(task, files=tuple(files)), service.spec.task)


def _is_migrating(view: View, revision: StackRevision) -> bool:
    """Return whether a migration of the revision is at work, which a rollback would cut off."""
    services = (view.service_named(spec.name) for spec in revision.spec.services)
    return any(
        task.is_live and task.status.state is TaskState.RUNNING and not is_lost(view, task.node_id)
        for service in services
        if service is not None
        for task in _migrating_tasks(view, service, revision.created_at_ms)
        if task.node_id is not None
    )


def _migrating_tasks(view: View, service: Service, since_ms: int) -> list[Task]:
    """Return the tasks of a job, or of a service that others await, that began at this time or
    later."""
    if (run := view.runs.get(service.id)) is not None:
        return list(view.tasks_of(service.id)) if run.started_at_ms >= since_ms else []
    tasks = view.tasks_of(service.id) if runs_to_its_end(view, service) else ()
    return [task for task in tasks if task.created_at_ms >= since_ms]


def _of_service(
    state: PassState, revision: StackRevision, spec: ServiceSpec, proven: Collection[str]
) -> _Verdict:
    """Return what one service says about the revision. `proven` have run in an earlier one."""
    service = state.view.service_named(spec.name)
    if service is None:
        return _Verdict(RevisionOutcome.SUPERSEDED, f"{spec.name} was removed")
    rollout, run = state.view.rollouts.get(service.id), state.view.runs.get(service.id)
    if rollout is not None and _was_reverted(revision, spec, service, rollout):
        return _Verdict(RevisionOutcome.FAILED, f"{spec.name} was rolled back: {rollout.message}")
    if not _has_task(service, revision, spec.task):
        return _Verdict(RevisionOutcome.SUPERSEDED, f"{spec.name} was changed by itself")
    if run is not None and run.phase is RunPhase.FAILED:
        why = f"{FAILED_JOB.format(name=spec.name)}failed: {run.message}"
        return _failed(state, revision, service, run.ended_at_ms or 0, why)
    if run is not None:
        return _DONE if run.phase is RunPhase.COMPLETE else _of_open_run(state, revision, service)
    if rollout is not None:
        return _of_rollout(state, revision, service, rollout)
    return _DONE if spec.name in proven else _of_new_service(state, revision, service)


def _of_open_run(state: PassState, revision: StackRevision, service: Service) -> _Verdict:
    """Judge a job that is retried without a limit as a new service that keeps crashing."""
    for slot in () if service.spec.task.restart.max_attempts else _watched(state, service):
        failed, latest = last_failure(slot), slot.latest
        if failed is None or latest is None or failed.revision != service.revision:
            continue
        is_looping = (
            failures(slot) >= LOOP_FAILURES and latest.status.state is not TaskState.COMPLETE
        )
        if is_looping and _has_passed(state, revision, service, GRACE_MS):
            job = FAILED_JOB.format(name=service.spec.name)
            why = f"{job}keeps failing: {failed.status.message}"
            return _Verdict(RevisionOutcome.FAILED, why)
    return _UNDECIDED


def _was_reverted(
    revision: StackRevision, spec: ServiceSpec, service: Service, rollout: Rollout
) -> bool:
    """Return whether the service's own `failure_action` has taken it back from the revision."""
    if not rollout.phase.goes_back or rollout.reason not in _FAILURES:
        return False
    was_restarted = not revision.restores and rollout.started_at_ms > revision.created_at_ms
    return was_restarted or not _has_task(service, revision, spec.task)


def _of_rollout(
    state: PassState, revision: StackRevision, service: Service, rollout: Rollout
) -> _Verdict:
    if rollout.phase.is_paused and rollout.reason not in _BY_USERS:
        why = f"the rollout of {service.spec.name} failed: {rollout.message}"
        return _failed(state, revision, service, rollout.since_ms, why)
    return _UNDECIDED if rollout.is_under_way else _DONE


def _failed(
    state: PassState, revision: StackRevision, service: Service, since_ms: int, why: str
) -> _Verdict:
    """Return a failure, unless it is older than the revision and may still be tried again."""
    is_new = since_ms > revision.created_at_ms
    if is_new or _has_passed(state, revision, service, GRACE_MS):
        return _Verdict(RevisionOutcome.FAILED, why)
    return _UNDECIDED


def _has_passed(state: PassState, revision: StackRevision, service: Service, ms: int) -> bool:
    """Return whether the revision is this old. If it is not, the pass is repeated then."""
    due_ms = revision.created_at_ms + ms
    if due_ms > state.now_ms and revision.outcome is RevisionOutcome.DEPLOYING:
        state.look_again(service.id, due_ms)
    return due_ms <= state.now_ms


def _of_new_service(state: PassState, revision: StackRevision, service: Service) -> _Verdict:
    """Judge a service by its slots, since its first tasks have no rollout."""
    missing = [slot for slot in _watched(state, service) if not _is_done(state, service, slot)]
    for slot in missing:
        failed = last_failure(slot)
        if failed is None:
            continue
        why = f"{service.spec.name}.{key_of(slot)} failed: {failed.status.message}"
        is_looping = failures(slot) >= LOOP_FAILURES
        if why_over(state.view, service, slot) is not None:
            return _failed(state, revision, service, failed.status.since_ms, why)
        if is_looping and _has_passed(state, revision, service, GRACE_MS):
            return _Verdict(RevisionOutcome.FAILED, why)
    if not missing:
        return _DONE
    deadline_s = service.spec.update.progress_deadline_s
    if not _has_passed(state, revision, service, round(1_000 * deadline_s)):
        return _UNDECIDED
    late = f"{service.spec.name}.{key_of(missing[0])}"
    return _Verdict(RevisionOutcome.FAILED, f"{late} is not healthy after {deadline_s:g} s")


def _watched(state: PassState, service: Service) -> list[Slot]:
    view = state.view
    if service.spec.replicas > WATCHED_SLOTS:
        tasks = state.slots_of(service.id).rows_of(range(1, WATCHED_SLOTS + 1))
        return slots_of(tasks) or [Slot(number=1)]
    return [slot for slot in slots_wanted(view, service) if not is_on_unready_node(view, slot)]


def _is_done(state: PassState, service: Service, slot: Slot) -> bool:
    """Return whether the slot's task is healthy and stable, or has completed for good."""
    task = slot.live
    if task is None:
        return has_completed(state.view, service, slot)
    if not task.is_healthy or runs_to_its_end(state.view, service):
        return False
    if is_stable(state.view, service, slot, task, state.now_ms):
        return True
    monitored_ms = began_ms(task, state.now_ms) + round(1_000 * service.spec.update.monitor_s)
    is_ahead = monitored_ms > state.now_ms
    state.look_again(service.id, monitored_ms if is_ahead else state.now_ms + LOOK_MS)
    return False
