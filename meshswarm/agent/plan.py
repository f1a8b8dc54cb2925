"""Decide what the agent does next for each of its tasks. Pure functions.

The agent keeps a `TaskRecord` for each task: what the managers want (`assignment`), what the
runtime holds (`held`), and what the agent reports (`status`). `next_step` reads a record and
returns one step. The caller carries it out, notes the result with `after`, and asks again:

- assigned(records, change) -> records: a manager sent assignments
- seen(record, held) -> record: the runtime holds something else now
- next_step(record, records, now) -> Step: Place | Fetch | Prepare | Start | Stop | Remove |
  Report | Wait | Forget
- after(record, step, result, now) -> record: a step was carried out

*Invariants:*

- States only move forward, and a task in a terminal state is never started.
- A task with `stop_after` ends, and no such task is started, if no manager has known of this node
  for that time.
- Nothing is prepared or started on old information, but only after a manager has confirmed the
  assignment to this process of the agent. Running tasks keep running without confirmation.

Times are milliseconds of the agent's wall clock.
"""

from collections.abc import Iterable

from attrs import evolve

from meshswarm.agent import start_steps, statuses
from meshswarm.agent.lease import CUT_MS
from meshswarm.agent.task_record import (
    Failure,
    Fetch,
    Forget,
    Held,
    HeldState,
    Place,
    Prepare,
    Records,
    Remove,
    Report,
    Silence,
    Start,
    Step,
    Stop,
    Stopping,
    TaskRecord,
    Trouble,
    Wait,
)
from meshswarm.ids import TaskId
from meshswarm.model.task import DesiredState, Reason, TaskState
from meshswarm.store.assignments import AssignmentChange

RETRY_FIRST_MS = 500
RETRY_MAX_MS = 10_000
"""The longest pause before a step is repeated that failed because its runtime did not answer. The
pauses begin with `RETRY_FIRST_MS` and double. A longer one means that the clock was set back."""

PATIENCE_MS = 30_000
"""How long a task waits for a runtime that does not answer. Then it is given up, so that another
node can take its place. This holds for tasks that must start, run on, or stop."""

_PASSING = (Reason.RUNTIME_UNAVAILABLE, Reason.FILES_UNAVAILABLE)
"""Reasons of failures that may soon end by themselves, so that the step is repeated."""

KILL_AGAIN_MS = 10_000
"""Time from one SIGKILL to the next, for processes in uninterruptible sleep."""

FIRST_LEASE_MS = 3_000
"""How long a new task waits for a lease. A node that returns gets its tasks before the leader has
confirmed its first heartbeat."""


# --- new information ------------------------------------------------------------------------------


def assigned(records: Records, change: AssignmentChange, now_ms: int) -> dict[TaskId, TaskRecord]:
    """Return the records after a manager sent assignments.

    If the change is a full set, tasks that it lacks no longer belong to this node.
    """
    return {**records, **changed_by(records, change, now_ms)}


def changed_by(records: Records, change: AssignmentChange, now_ms: int) -> dict[TaskId, TaskRecord]:
    """Return only those records of `assigned` that the change concerns."""
    after: dict[TaskId, TaskRecord] = {}
    gone: Iterable[TaskId] = change.removed
    if change.full:
        gone = sorted(records.keys() - {a.task.id for a in change.upserts})
    for task_id in gone:
        if task_id in records:
            after[task_id] = evolve(records[task_id], assignment=None, confirmed=True)
    for assignment in change.upserts:
        task = assignment.task
        record = records.get(task.id)
        if record is None:
            record = TaskRecord(task_id=task.id, told_at_ms=now_ms, status=task.status)
        # After a restart this time comes from a file, and the clock may have been ahead then.
        told_at_ms = min(record.told_at_ms, now_ms)
        ahead = task.status if task.status.state > record.status.state else record.status
        after[task.id] = evolve(
            record,
            assignment=assignment,
            confirmed=True,
            told_at_ms=told_at_ms,
            status=ahead,
            trouble=None,
        )
    return after


def seen(record: TaskRecord, held: Held | None) -> TaskRecord:
    """Return the record after a look at the runtime. `held` is None if the runtime has nothing."""
    return evolve(record, held=held, looked=True, is_prepared=record.is_prepared and bool(held))


def heard(record: TaskRecord, silence: Silence | None) -> TaskRecord:
    """Return the record after its runtime stopped answering, or answered again (`silence` is None).
    The status of a task that waits for the runtime says so."""
    record = evolve(record, silence=silence)
    status = record.status
    waits = TaskState.PREPARING <= status.state <= TaskState.STARTING
    if silence is not None and waits and record.is_wanted:
        message = statuses.message_of(silence.message)
        status = evolve(status, reason=Reason.RUNTIME_UNAVAILABLE, message=message)
    elif record.trouble is None and waits and status.reason is Reason.RUNTIME_UNAVAILABLE:
        status = evolve(status, reason=Reason.NONE, message="")
    return evolve(record, status=status)


def pulled(record: TaskRecord, image: str) -> TaskRecord:
    """Return the record while its image is being pulled. `image` is empty once that is over.

    In place of a name, `image` may be a sentence about a transfer from another node.
    """
    status = record.status
    if image and status.state is TaskState.PREPARING:
        message = statuses.message_of(
            image if " " in image else f"the image {image} is being pulled"
        )
        return evolve(record, status=evolve(status, reason=Reason.PULLING_IMAGE, message=message))
    if not image and status.reason is Reason.PULLING_IMAGE:
        return evolve(record, status=evolve(status, reason=Reason.NONE, message=""))
    return record


def after(record: TaskRecord, step: Step, result: Held | Failure | None, now_ms: int) -> TaskRecord:
    """Return the record after a step was carried out or failed. `result` is None for Stop and
    Remove."""
    if isinstance(result, Failure):
        return _after_failure(record, step, result, now_ms)
    record = evolve(record, trouble=None)
    match step:
        case Report(status=status):
            return evolve(record, status=status)
        case Place(assignment=assignment):
            return evolve(record, files=assignment.spec.files)
        case Fetch():
            return evolve(record, status=start_steps.fetched(record, now_ms))
        case Prepare() | Start():
            return seen(evolve(record, is_prepared=True), result)
        case Stop(kill=True):
            stopping = record.stopping or Stopping(since_ms=now_ms)
            return evolve(record, stopping=evolve(stopping, killed_at_ms=now_ms))
        case Stop():
            if record.stopping is not None:
                return evolve(record, stopping=evolve(record.stopping, since_ms=now_ms))
            unhealthy = record.is_wanted and not step.fenced
            stopping = Stopping(since_ms=now_ms, unhealthy=unhealthy, fenced=step.fenced)
            return evolve(record, stopping=stopping)
        case Remove():
            return evolve(record, held=None)
    return record


# --- decisions ----------------------------------------------------------------------------------


def next_step(
    record: TaskRecord, records: Records, now_ms: int, alone_ms: int = 0, held_back: str = ""
) -> Step:
    """Return the one thing to do now for this task. `records` are all records of the node.

    `alone_ms` is how long no manager has known of this node (`lease`). It is `CUT_MS` once the
    fence has cut the task off. `held_back` says why the task's volumes may not be used yet.
    """
    is_unclaimed = record.assignment is None and not record.confirmed
    left_ms = _until_fenced_ms(record, alone_ms)
    if left_ms is not None and left_ms <= 0:
        return _fence(record, now_ms, is_cut=alone_ms >= CUT_MS)
    step = _unclaimed(record, now_ms) if is_unclaimed else _next_step(record, records, now_ms)
    if held_back and isinstance(step, Prepare | Start):
        step = start_steps.wait_for_volumes(record, held_back)
    if left_ms is None:
        return step
    if not isinstance(step, Wait):
        return step
    fence_at_ms = now_ms + left_ms
    return Wait(until_ms=min(fence_at_ms, step.until_ms or fence_at_ms))


def _unclaimed(record: TaskRecord, now_ms: int) -> Step:
    """Return the step for a task that was found here, and that no manager has mentioned yet.

    It only waits, unless a stop for lack of a manager is under way.
    """
    if record.stopping is not None and record.held is not None and record.runs:
        return _stop(record, record.held, now_ms)
    return Wait()


def _next_step(record: TaskRecord, records: Records, now_ms: int) -> Step:
    if _is_unknown(record):
        return _while_silent(record, now_ms)
    if not record.looked and (record.status.state >= TaskState.STARTING or not record.is_wanted):
        return Wait()  # the runtime does not answer yet, so the task may be running
    if record.trouble is not None and 0 < record.trouble.retry_at_ms - now_ms <= RETRY_MAX_MS:
        return Wait(until_ms=record.trouble.retry_at_ms)
    if record.is_wanted:
        return start_steps.onward(record, records, now_ms)
    return _wind_down(record, records, now_ms)


def _until_fenced_ms(record: TaskRecord, alone_ms: int) -> int | None:
    """Return how long the task may still run without a manager; None if there is no limit."""
    after_s: float | None = None
    is_cut, has_ended = alone_ms >= CUT_MS, not (record.runs or record.status.state.is_terminal)
    if record.assignment is not None and (record.is_wanted or (is_cut and has_ended)):
        after_s = 0 if is_cut else record.stop_after_s
    elif record.assignment is None and not record.confirmed and record.stopping is None:
        after_s = record.held.stop_after_s if record.held is not None and record.runs else None
    return None if after_s is None else round(1_000 * after_s) - alone_ms


def _fence(record: TaskRecord, now_ms: int, *, is_cut: bool) -> Step:
    """End a task that the cluster may soon replace elsewhere, and start nothing."""
    held = record.held
    if not record.looked:
        return Wait()
    if record.trouble is not None and 0 < record.trouble.retry_at_ms - now_ms <= RETRY_MAX_MS:
        return Wait(until_ms=record.trouble.retry_at_ms)
    is_new = record.confirmed and record.status.state < TaskState.PREPARING and not is_cut
    if is_new and 0 <= now_ms - record.told_at_ms < FIRST_LEASE_MS:
        return Wait(until_ms=now_ms + RETRY_FIRST_MS)
    if held and held.exit and held.exit.is_stopped and record.stopping is None:
        return Report(status=statuses.ended(record, held, now_ms))  # as by a power cut
    if held is None or held.state is HeldState.CREATED or (is_cut and not record.runs):
        return Report(status=statuses.fenced(record, held, now_ms))
    if held.state is HeldState.EXITED:
        return Report(status=statuses.ended(record, held, now_ms))
    if (status := statuses.being_fenced(record)) is not None:  # first, since a stop may take long
        return Report(status=status)
    return Stop(kill=False, fenced=True)


def _is_unknown(record: TaskRecord) -> bool:
    """Return whether the task was running, or about to start, when its runtime stopped
    answering."""
    has_exited = record.held is not None and record.held.state is HeldState.EXITED
    started = TaskState.STARTING <= record.status.state < TaskState.COMPLETE
    can_stop = _is_seen_running(record) and not record.is_wanted
    return record.silence is not None and started and not has_exited and not can_stop


def _is_seen_running(record: TaskRecord) -> bool:
    return record.silence is not None and record.silence.sees_tasks and record.runs


def _while_silent(record: TaskRecord, now_ms: int) -> Step:
    """Report that the runtime does not answer; after a while give the task up, so that another node
    can take it.

    If the task still runs when the runtime answers again, it is stopped then. A task with
    `stop_after` is not given up, since at most one of its slot may run. Neither is a task whose
    processes are seen to live: the leader moves it, if a better node exists.
    """
    assert record.silence is not None
    reason, message = Reason.RUNTIME_UNAVAILABLE, record.silence.message
    give_up_at_ms: int | None = record.silence.since_ms + PATIENCE_MS
    if record.stop_after_s is not None or _is_seen_running(record):
        give_up_at_ms = None
    if give_up_at_ms is not None and now_ms >= give_up_at_ms:
        waited = f"{message} (for {PATIENCE_MS // 1_000} s)"
        return Report(
            status=statuses.terminal(record, TaskState.FAILED, reason, waited, None, now_ms)
        )
    status = evolve(record.status, reason=reason, message=statuses.message_of(message))
    return Wait(until_ms=give_up_at_ms) if status == record.status else Report(status=status)


def _wind_down(record: TaskRecord, records: Records, now_ms: int) -> Step:
    """Return the next step to remove everything that is left of an unwanted task."""
    held, over = record.held, record.status.state.is_terminal
    if held is None or (not over and _is_stuck_unstarted(record, held)):
        if not over:
            return Report(
                status=statuses.stopped(record, "it was stopped before it started", None, now_ms)
            )
        return Forget() if record.assignment is None else Wait()
    match held.state:
        case HeldState.CREATED:
            return Remove()
        case HeldState.RUNNING:
            is_fenced = record.stopping is not None and record.stopping.fenced
            if is_fenced and (status := statuses.being_fenced(record)) is not None:
                return Report(status=status)
            # Somebody may have started an ended task by hand.
            return _stop(
                record, held, now_ms, at_once=over and _is_succeeded(record, held, records)
            )
        case HeldState.EXITED if not over:
            return Report(status=statuses.ended(record, held, now_ms))
        case HeldState.EXITED:
            # The logs are kept as long as the task's row is kept as history.
            task = record.assignment.task if record.assignment else None
            kept = task is not None and task.desired < DesiredState.REMOVE
            return Wait() if kept else Remove()


def _is_stuck_unstarted(record: TaskRecord, held: Held) -> bool:
    """Return whether the runtime keeps refusing to remove a task that has never run.

    An engine that was stopped in the middle of a start can leave such a container for good. The
    slot's next task must not wait for its removal.
    """
    is_refused = record.status.reason is Reason.STOP_FAILED and record.silence is None
    is_repeated = record.trouble is not None and record.trouble.count >= 3
    return is_refused and is_repeated and held.state is HeldState.CREATED and not held.before_start


def _is_succeeded(record: TaskRecord, held: Held, records: Records) -> bool:
    """Return whether a later task of the slot runs here already, maybe on the same data."""
    return any(
        other.held is not None and other.runs and other.held.fencing > held.fencing
        for other in records.values()
        if other.place == record.place
    )


def _stop(record: TaskRecord, held: Held, now_ms: int, *, at_once: bool = False) -> Step:
    """Return the step that stops the task: the stop signal, and after the grace period SIGKILL,
    repeatedly.

    With `at_once` SIGKILL comes first. If the clock was set back to before the signal, nobody knows
    when it was sent, so it is sent again.
    """
    if record.stopping is None or now_ms < record.stopping.since_ms:
        return Stop(kill=at_once)
    killed_at_ms = record.stopping.killed_at_ms
    if killed_at_ms is None:
        kill_at_ms = record.stopping.since_ms + round(_grace_s(record, held) * 1000)
    else:
        kill_at_ms = killed_at_ms + KILL_AGAIN_MS
    return Stop(kill=True) if now_ms >= kill_at_ms else Wait(until_ms=kill_at_ms)


def _grace_s(record: TaskRecord, held: Held) -> float:
    if record.assignment is None:
        return held.grace_s
    task, usual_s = record.assignment.task, record.assignment.spec.stop_grace_period_s
    if task.grace_s is None or task.desired <= DesiredState.RUNNING:
        return usual_s
    # The leader counts on the spec's time when it replaces a fenced task.
    return task.grace_s if record.stop_after_s is None else min(task.grace_s, usual_s)


# --- failures -----------------------------------------------------------------------------------


def _after_failure(record: TaskRecord, step: Step, failure: Failure, now_ms: int) -> TaskRecord:
    """Return the record after a failed step.

    A task that cannot start is rejected. The step is repeated if the runtime did not answer, if the
    task's data is gone or in use, or if the task must end.
    """
    if isinstance(step, Place):
        record = evolve(record, files=None)  # some files may be in place and others not
    began_ms = now_ms - failure.lasted_ms
    trouble = record.trouble or Trouble(since_ms=began_ms, count=0, retry_at_ms=now_ms)
    message = statuses.message_of(failure.message)
    # A single long failure may come from a slow engine, so the step is tried again.
    tried = trouble.count > 0 or record.silence is not None or failure.lasted_ms < PATIENCE_MS
    hopeless = failure.reason not in _PASSING or (
        tried and now_ms - trouble.since_ms >= PATIENCE_MS
    )
    if failure.waits_for_user:  # such a wait uses up none of the patience with the runtime
        hopeless, trouble = False, evolve(trouble, since_ms=now_ms)
    is_running = record.status.state is TaskState.RUNNING
    if isinstance(step, Place | Fetch | Prepare | Start) and hopeless and not is_running:
        rejected = statuses.terminal(
            record, TaskState.REJECTED, failure.reason, message, record.held, now_ms
        )
        return evolve(record, status=rejected, trouble=None)
    delay_ms = min(RETRY_MAX_MS, RETRY_FIRST_MS * 2**trouble.count)
    status = record.status
    if not status.state.is_terminal:
        status = evolve(status, reason=failure.reason, message=message)
    return evolve(
        record,
        status=status,
        trouble=evolve(trouble, count=min(trouble.count + 1, 16), retry_at_ms=now_ms + delay_ms),
    )
