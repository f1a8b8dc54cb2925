"""Decide the next step of a wanted task towards running: its files, its container, its start. Pure.

`plan` says when a task is wanted.
"""

from attrs import evolve

from meshswarm.agent import statuses
from meshswarm.agent.task_record import (
    Fetch,
    HeldState,
    Place,
    Prepare,
    Records,
    Report,
    Start,
    Step,
    Stop,
    TaskRecord,
    Wait,
)
from meshswarm.ids import TaskId
from meshswarm.model.given_names import for_slot, has_given_name
from meshswarm.model.task import DesiredState, Health, Reason, TaskState, TaskStatus


def onward(record: TaskRecord, records: Records, now_ms: int) -> Step:
    """Return the next step of a wanted task towards running."""
    held, state = record.held, record.status.state
    if held is None or held.state is HeldState.CREATED:
        reached = TaskState.STARTING if held is None else TaskState.RUNNING
        if state >= reached:
            return Report(status=statuses.vanished(record, now_ms))
        if not record.confirmed:
            return Wait()
        if held is not None and (record.is_prepared or state >= TaskState.STARTING):
            return _start(record, records, now_ms)
        return _prepare(record, records, now_ms)
    if held.state is HeldState.EXITED:
        return Report(status=statuses.ended(record, held, now_ms))
    if state is TaskState.RUNNING and record.confirmed and (place := _place(record)) is not None:
        return place
    running = statuses.running(record, held, now_ms)
    if running != record.status:
        return Report(status=running)
    if running.health is Health.UNHEALTHY:
        return Stop(kill=False)
    return Wait()


def _place(record: TaskRecord) -> Place | None:
    """Return the step that updates the task's files, if they are not known to be up to date."""
    assert record.assignment is not None
    wanted = record.assignment.spec.files
    return None if (record.files or ()) == wanted else Place(assignment=record.assignment)


def _prepare(record: TaskRecord, records: Records, now_ms: int) -> Step:
    """Return the step that prepares the task, after its backoff. A task that fails to prepare must
    back off too."""
    assert record.assignment is not None
    if now_ms < _due_ms(record):
        return Wait(until_ms=_due_ms(record))
    if record.status.state < TaskState.PREPARING:
        return Report(status=TaskStatus(state=TaskState.PREPARING, since_ms=now_ms))
    if record.assignment.task.desired is DesiredState.FETCHED:
        is_done = record.status.state >= TaskState.READY
        return _place(record) or (Wait() if is_done else Fetch(assignment=record.assignment))
    reason, message = _lacks_container(record, records)
    status = evolve(record.status, reason=reason, message=message)
    if status != record.status and Reason.WAITS_FOR_DEPENDENCY in (reason, record.status.reason):
        return Report(status=status)
    if reason is not Reason.NONE or (_may_carry(record) and _running_predecessor(record, records)):
        return Wait()
    return _place(record) or Prepare(assignment=record.assignment)


def _may_carry(record: TaskRecord) -> bool:
    """Return whether preparing the task may copy an unnamed volume, to which nothing may write."""
    assert record.assignment is not None
    task, kept = record.assignment.task, record.assignment.kept_volumes
    given = (
        str(x.source) for x in record.assignment.spec.mounts if has_given_name(task.service_name, x)
    )
    return any(for_slot(name, task.slot) not in kept for name in given)


def wait_for_volumes(record: TaskRecord, why: str) -> Step:
    """Return the step of a task that could be prepared or started but for its volumes."""
    status = evolve(record.status, reason=Reason.VOLUME_TRANSFER, message=statuses.message_of(why))
    return Wait() if status == record.status else Report(status=status)


def fetched(record: TaskRecord, now_ms: int) -> TaskStatus:
    """Return the status of a task whose images and files are on this node."""
    if record.status.state >= TaskState.READY:
        return record.status
    return TaskStatus(
        state=TaskState.READY,
        reason=Reason.WAITS_FOR_PREDECESSOR,
        message="it has its image, and starts once the task that it replaces has stopped",
        since_ms=now_ms,
    )


def _lacks_container(record: TaskRecord, records: Records) -> tuple[Reason, str]:
    """Return why the task's container cannot be created yet.

    An engine creates no container that shares processes or memory with a missing one.
    """
    assert record.assignment is not None
    spec = record.assignment.spec
    main = records.get(record.main) if record.main is not None else None
    if not (spec.pid_service or spec.ipc_service) or (main and main.held):
        return Reason.NONE, ""
    return Reason.WAITS_FOR_DEPENDENCY, f"it is created after {_main_in_words(record)}"


def _main_in_words(record: TaskRecord) -> str:
    assert record.assignment is not None
    spec = record.assignment.spec
    return f"its task of {spec.main_service}, whose {spec.shared} it shares"


def _start(record: TaskRecord, records: Records, now_ms: int) -> Step:
    """Return the step that starts a prepared task, or reports what it waits for."""
    if (place := _place(record)) is not None:
        return place
    held_back = _held_back(record, records)
    if held_back is None:
        if record.status.state < TaskState.STARTING:
            return Report(status=TaskStatus(state=TaskState.STARTING, since_ms=now_ms))
        if record.held is not None and record.held.before_start:
            status = evolve(record.status, message=statuses.message_of(record.held.before_start))
            return Wait() if status == record.status else Report(status=status)
        return Start()
    reason, message = held_back
    ready = TaskStatus(
        state=TaskState.READY, reason=reason, message=message, since_ms=record.status.since_ms
    )
    if record.status.state > TaskState.READY:  # a predecessor was found running after all
        ready = evolve(record.status, reason=reason, message=message)
    if record.status == ready:
        return Wait()
    return Report(status=statuses.since(record.status, ready, now_ms))


def _held_back(record: TaskRecord, records: Records) -> tuple[Reason, str] | None:
    """Return why a prepared task must not start yet; None if it may."""
    assert record.assignment is not None
    if record.assignment.task.desired < DesiredState.RUNNING:
        return Reason.NONE, ""
    if predecessor := _running_predecessor(record, records):
        return Reason.WAITS_FOR_PREDECESSOR, f"it starts once {predecessor} has stopped"
    main = records.get(record.main) if record.main is not None else None
    if record.main is not None and not (main and main.runs and main.is_wanted):
        return Reason.WAITS_FOR_DEPENDENCY, f"it starts once {_main_in_words(record)}, runs"
    return None


def _due_ms(record: TaskRecord) -> int:
    """Return when the task may be prepared.

    The leader has set a time by its own clock. If this node's clock is behind, the task would wait
    too long. So it waits no longer than its backoff, counted from when this node heard of the task.
    """
    assert record.assignment is not None
    task = record.assignment.task
    backoff_ms = max(0, task.not_before_ms - task.created_at_ms)
    return min(task.not_before_ms, record.told_at_ms + backoff_ms)


def _running_predecessor(record: TaskRecord, records: Records) -> TaskId | None:
    """Return an earlier task of the slot that runs here and should not; None if there is none.

    Two wanted tasks in a slot belong to a start-first rollout, which the controllers intend.
    """
    assert record.assignment is not None
    for other in records.values():
        if (
            other.held is not None
            and other.held.state is HeldState.RUNNING
            and other.task_id != record.task_id
            and other.place == record.place
            and other.held.fencing < record.assignment.task.fencing
            and not other.is_wanted
        ):
            return other.task_id
    return None
