"""Compute the status that an agent reports of a task, from its record. Pure functions."""

from attrs import evolve

from meshswarm.agent.probes.verdicts import listening
from meshswarm.agent.task_record import Exit, Held, TaskRecord
from meshswarm.formats.wording import plain_line
from meshswarm.model.task import Health, Reason, TaskState, TaskStatus
from meshswarm.store.lookups.ports import open_ports

MAX_MESSAGE = 1_000
"""How many characters a status message has at most; a longer one is cut."""


def message_of(text: str) -> str:
    """Return a text as the message of a status: one short line without control characters.

    Containers write parts of such texts, and the message reaches terminals and alerts.
    """
    return plain_line(text)[:MAX_MESSAGE].rstrip()


def running(record: TaskRecord, held: Held, now_ms: int) -> TaskStatus:
    """Return the status of a running task; it equals the present one if nothing has changed."""
    health, message = verdict(record, held)
    reasons = {Health.UNHEALTHY: Reason.UNHEALTHY, Health.NOT_READY: Reason.NOT_READY}
    reason = reasons.get(health, Reason.NONE)
    if record.awaited_ports and health is Health.NOT_READY:
        health = Health.STARTING  # its peers may have to reach it before it opens its port
    status = TaskStatus(
        state=TaskState.RUNNING,
        reason=reason,
        message=message_of(message or _warning(record, held)),
        since_ms=record.status.since_ms,
        runtime_id=held.runtime_id,
        health=health,
        started_at_ms=held.started_at_ms,
        published=_published(record, held),
        has_unnamed_volumes=held.has_unnamed_volumes,
        memory_killed_at_ms=held.memory_killed_at_ms or record.status.memory_killed_at_ms,
        closed_ports=record.probed.readiness.closed_ports if record.probed else (),
    )
    return since(record.status, status, now_ms)


def _published(record: TaskRecord, held: Held) -> tuple[str, ...]:
    """Return the ports that every node publishes for the task, then those of its runtime."""
    ports = open_ports(record.assignment.spec) if record.assignment else ()
    shared = (port.shown for port in ports if port.is_ingress)
    return tuple(dict.fromkeys((*shared, *held.published)))


def _warning(record: TaskRecord, held: Held) -> str:
    """Return the runtime's warning about a running task, or else the one that was reported before.

    An earlier process of the agent may have got the warning. Other messages are not kept: a healthy
    task has none.
    """
    before = record.status
    has_said = before.state is TaskState.RUNNING and before.reason is Reason.NONE
    was_waiting = before.health is Health.STARTING and not record.is_checked
    return held.warning or (before.message if has_said and not was_waiting else "")


def ended(record: TaskRecord, held: Held, now_ms: int) -> TaskStatus:
    """Return the terminal status of a task that no longer runs."""
    assert held.exit is not None
    end = held.exit
    if record.stopping is not None and record.stopping.unhealthy:
        state, reason, message = TaskState.FAILED, Reason.UNHEALTHY, verdict(record, held)[1]
    elif record.stopping is not None and record.stopping.fenced and record.assignment is not None:
        return fenced(record, held, now_ms)
    elif not record.is_wanted:
        return stopped(record, "it was stopped as asked", held, now_ms)
    elif end.failure is not None:
        state, reason, message = TaskState.REJECTED, end.failure, end.message
    elif end.code is None:
        state, reason = TaskState.FAILED, Reason.VANISHED
        message = end.message or "it ended while its agent was away; its exit code is unknown"
    elif end.is_stopped:
        state, reason = TaskState.FAILED, Reason.STOPPED
        message = (
            "it was stopped from outside the cluster, by hand or with its engine or host "
            f"(exit code {end.code})"
        )
    elif end.code == 0:
        state, reason, message = TaskState.COMPLETE, Reason.COMPLETED, "it ended with exit code 0"
    elif end.out_of_memory and end.signal_name == "SIGKILL":
        state, reason = TaskState.FAILED, Reason.OUT_OF_MEMORY
        message = f"it was killed {_for_memory(record)}{_last_line(record)}"
    elif end.signal_name is not None:
        state, reason = TaskState.FAILED, Reason.SIGNALLED
        message = f"it was ended by {end.signal_name}{_lost_process(end)}{_last_line(record)}"
    else:
        state, reason = TaskState.FAILED, Reason.EXITED
        message = f"exit code {end.code}{_lost_process(end)}{_last_line(record)}"
    return terminal(record, state, reason, message, held, now_ms)


def _for_memory(record: TaskRecord) -> str:
    """Return whose memory has run out. The kernel's report does not say so."""
    if record.assignment is not None and record.assignment.spec.limits.memory_bytes:
        return "for using more memory than its limit"
    return "because its host ran out of memory"


def _lost_process(end: Exit) -> str:
    """Return a remark about a process that the task has outlived, perhaps by weeks."""
    return " (earlier, one of its processes ran out of memory)" if end.out_of_memory else ""


def _last_line(record: TaskRecord) -> str:
    return f", last line: {record.last_line}" if record.last_line else ""


def stopped(record: TaskRecord, message: str, held: Held | None, now_ms: int) -> TaskStatus:
    """Return the status of a task that ended as requested.

    `message` is replaced if the task no longer belongs to this node.
    """
    reason = Reason.STOPPED
    if record.assignment is None:
        reason = Reason.NODE_RETURNED
        is_on_return = held is None or (record.stopping and not record.stopping.fenced)
        end = "stopped on its return" if is_on_return else "had ended before its return"
        message = f"it was replaced or removed while its node was silent, and {end}"
        if record.status.has_unnamed_volumes or (held is not None and held.has_unnamed_volumes):
            message += "; its unnamed volumes did not move with it"
    return terminal(record, TaskState.SHUTDOWN, reason, message, held, now_ms)


def fenced(record: TaskRecord, held: Held | None, now_ms: int) -> TaskStatus:
    """Return the status of a task that was stopped because no manager knew of this node."""
    assert record.assignment is not None
    after_s = record.assignment.spec.stop_after_s
    message = f"its node stopped it: no manager knew of its node for {after_s or 0:g} s"
    if record.assignment.volume_group:
        message = "its node cut it off, since another node might take its volumes over"
    return terminal(record, TaskState.SHUTDOWN, Reason.FENCED, message, held, now_ms)


def being_fenced(record: TaskRecord) -> TaskStatus | None:
    """Return the status of a running task whose lease has run out, so that it gets no traffic.

    Return None if that is reported already, or if the task is not reported as running.
    """
    status, assignment = record.status, record.assignment
    if assignment is None or status.state is not TaskState.RUNNING:
        return None
    if status.health is Health.NOT_READY and status.reason is not Reason.NOT_READY:
        return None  # a stop that fails reports its own reason
    after_s = assignment.spec.stop_after_s
    message = f"its node is stopping it: no manager knew of its node for {after_s or 0:g} s"
    if assignment.volume_group:
        message = "its node is stopping it, since another node might take its volumes over"
    return evolve(status, health=Health.NOT_READY, reason=Reason.FENCED, message=message)


def is_fenced_unheard(record: TaskRecord, contact_ms: int, *, is_cut: bool) -> bool:
    """Return whether the task is being fenced, or has ended as fenced since `contact_ms`.

    That is when a manager last knew of this node, by the wall clock. The assignment does not show
    whether the managers know of the end, because they do not send a status back.
    """
    status = record.status
    if record.assignment is None or not record.assignment.task.is_live:
        return False
    if status.state.is_terminal:
        return status.reason is Reason.FENCED and status.since_ms >= contact_ms
    return is_cut or (record.stopping is not None and record.stopping.fenced)


def vanished(record: TaskRecord, now_ms: int) -> TaskStatus:
    """Return the status of a task whose container or process disappeared while it ran."""
    message = "its container or process was removed from outside the cluster"
    return terminal(record, TaskState.FAILED, Reason.VANISHED, message, None, now_ms)


def terminal(
    record: TaskRecord,
    state: TaskState,
    reason: Reason,
    message: str,
    held: Held | None,
    now_ms: int,
) -> TaskStatus:
    """Return a terminal status: the task will never run again."""
    return evolve(
        record.status,
        state=state,
        reason=reason,
        message=message_of(message),
        since_ms=now_ms,
        runtime_id=held.runtime_id if held else record.status.runtime_id,
        exit_code=held.exit.code if held and held.exit else None,
        started_at_ms=held.started_at_ms if held else record.status.started_at_ms,
    )


def since(before: TaskStatus, status: TaskStatus, now_ms: int) -> TaskStatus:
    """Return `status`, with the present time if its state differs from the one before."""
    return status if status.state is before.state else evolve(status, since_ms=now_ms)


def verdict(record: TaskRecord, held: Held) -> tuple[Health, str]:
    """Return what the task's health check and probes say together, and why they fail.

    Until the startup probe has succeeded, nothing else counts. Then failures come first, a task
    that is not ready second, and results that are not known yet last.
    """
    if ports := record.awaited_ports:
        readiness = record.probed.readiness if record.probed else listening(ports, ())
        return readiness.health, readiness.message
    failing = ""
    if held.health is Health.UNHEALTHY:
        said = plain_line(held.health_message) or "no output"
        failing = f"its health check failed: {said}"
    if record.assignment is None or not record.assignment.spec.probes:
        return held.health, failing
    probed = record.probed
    if probed is None:
        is_known = record.status.state is TaskState.RUNNING
        return (record.status.health, record.status.message) if is_known else (Health.STARTING, "")
    if probed.startup.health not in (Health.NONE, Health.HEALTHY):
        return probed.startup.health, probed.startup.message
    if failing or probed.liveness.health is Health.UNHEALTHY:
        return Health.UNHEALTHY, failing or probed.liveness.message
    if probed.readiness.health is Health.UNHEALTHY:
        return Health.NOT_READY, probed.readiness.message
    known = (held.health, probed.readiness.health, probed.liveness.health)
    return Health.STARTING if Health.STARTING in known else Health.HEALTHY, ""
