"""Decide what follows an ended task: a replacement, at once or after a delay, or nothing.

The first replacement comes at once, then the delay doubles. All state is in the slot's rows, so a
new leader continues where the old one stopped. The loss of a node and a stop from outside are no
failures of the task: they neither count nor delay.
"""

from itertools import takewhile

from attrs import evolve, frozen

from meshswarm.control.services.slots import Slot
from meshswarm.model.service import RestartCondition, RestartPolicy, Service, TaskSpec
from meshswarm.model.task import (
    STOPPED_OUTSIDE,
    DesiredState,
    Reason,
    Task,
    TaskState,
)
from meshswarm.store.view import View

ATTEMPTS_KEPT = 1_000
"""How many ended tasks of a slot are kept at most to count attempts. This limits `max_attempts`
too."""

MAX_QUOTED = 100
"""A new task's message quotes at most this many characters of the dead task's message."""


@frozen(kw_only=True)
class Successor:
    """The next task of a slot, as far as it follows from the last one."""

    revision: int
    attempt: int = 0
    not_before_ms: int = 0
    message: str = ""
    """Why the task waits; empty if it starts at once."""

    @property
    def reason(self) -> Reason:
        """Return the reason that belongs to the message."""
        return Reason.BACKOFF if self.message else Reason.NONE


def restart_of(service: Service, spec: TaskSpec) -> RestartPolicy:
    """Return the policy by which a task with that spec is replaced.

    A job's task that has completed is never replaced.
    """
    if service.spec.mode.is_job and spec.restart.condition is RestartCondition.ANY:
        return evolve(spec.restart, condition=RestartCondition.ON_FAILURE)
    return spec.restart


def successor(
    slot: Slot, policy: RestartPolicy, current_revision: int, now_ms: int
) -> Successor | None:
    """Return the next task of a slot without a live task; None if there will be none (see
    `stays_down`).

    `policy` is that of the latest task's revision.
    """
    latest = slot.latest
    if latest is None:
        return Successor(revision=current_revision)
    if stays_down(slot, policy, current_revision) is not None:
        return None
    if latest.desired > DesiredState.RUNNING:
        return Successor(revision=current_revision)
    if was_lost(latest):
        not_before_ms = latest.not_before_ms if latest.not_before_ms > now_ms else 0
        return Successor(
            revision=latest.revision,
            attempt=latest.attempt,
            not_before_ms=not_before_ms,
            message="still waits after an earlier failure" if not_before_ms else "",
        )
    ran_well = _ran_ms(latest) >= policy.reset_after_s * 1_000
    if was_stopped_outside(latest):
        attempt = 0 if ran_well else latest.attempt
        delay_ms = _delay_ms(policy, _quick_stops(slot, policy))
    else:
        attempt = 1 if ran_well else latest.attempt + 1
        delay_ms = _delay_ms(policy, attempt)
    return Successor(
        revision=latest.revision,
        attempt=attempt,
        not_before_ms=now_ms + delay_ms if delay_ms else 0,
        message=f"waits {delay_ms / 1_000:g} s: the last task {end_of(latest)}" if delay_ms else "",
    )


def stays_down(slot: Slot, policy: RestartPolicy, current_revision: int) -> str | None:
    """Return why the slot's last task is not replaced; None if it is."""
    latest = slot.latest
    if latest is None:
        return None
    is_once = policy.condition is RestartCondition.NONE
    if latest.desired > DesiredState.RUNNING:
        was_moved = latest.desired is DesiredState.SHUTDOWN
        is_once &= latest.ending not in (Reason.VOLUME_TRANSFER, Reason.STOPPED)
        if is_once and was_moved and latest.revision == current_revision:
            return "it was stopped, and its restart condition is none"
        return None
    state = latest.status.state
    if is_once:
        return f"it {end_of(latest)}, and its restart condition is none"
    if was_lost(latest):
        return None
    if policy.condition is RestartCondition.ON_FAILURE and state is TaskState.COMPLETE:
        return "it completed, and its restart condition is on-failure"
    if was_stopped_outside(latest):
        return None
    limit = min(policy.max_attempts, ATTEMPTS_KEPT - 1)
    if limit and _count_failures(slot, latest, policy) > limit:
        times = "once" if limit == 1 else f"{limit} times"
        return f"it {end_of(latest)}, and was restarted {times}, its limit"
    return None


def why_over(view: View, service: Service, slot: Slot) -> str | None:
    """Return why nothing replaces the slot's last task; None if something does, or one is live."""
    if slot.live is not None or slot.latest is None:
        return None
    policy = restart_of(service, view.spec_of(slot.latest).task)
    return stays_down(slot, policy, service.revision)


def has_completed(view: View, service: Service, slot: Slot) -> bool:
    """Return whether the slot's task has completed and nothing replaces it."""
    is_complete = slot.latest is not None and slot.latest.status.state is TaskState.COMPLETE
    return is_complete and why_over(view, service, slot) is not None


def was_lost(task: Task) -> bool:
    """Return whether the task ended with its node, or because its agent had lost all managers."""
    return task.status.state is TaskState.LOST or task.status.reason is Reason.FENCED


def was_stopped_outside(task: Task) -> bool:
    """Return whether the task was stopped by hand or with its engine, or the engine was silent."""
    status = task.status
    is_outside = status.reason in STOPPED_OUTSIDE | {Reason.RUNTIME_UNAVAILABLE}
    return is_outside and status.state in (TaskState.FAILED, TaskState.REJECTED)


def is_failure(task: Task) -> bool:
    """Return whether the end of this task counts against its restart policy."""
    return not was_lost(task) and not was_stopped_outside(task)


def history_of(policy: RestartPolicy, least: int) -> int:
    """Return how many ended tasks of a slot to keep for the policy, and at least `least`."""
    return min(ATTEMPTS_KEPT, max(least, policy.max_attempts + 1))


def _delay_ms(policy: RestartPolicy, attempt: int) -> int:
    """Return 0 for the first replacement, then `delay_s`, doubled each time up to `max_delay_s`."""
    if attempt <= 1:
        return 0
    doubled_s = policy.delay_s * (1 << min(attempt - 2, 30))
    return round(1_000 * min(doubled_s, max(policy.delay_s, policy.max_delay_s)))


def _quick_stops(slot: Slot, policy: RestartPolicy) -> int:
    """Return how many of the slot's last tasks were stopped from outside soon after their start.

    Something may stop every new task at once. The delay grows with this number, so that the cluster
    does not start tasks without end.
    """

    def is_quick(task: Task) -> bool:
        is_short = _ran_ms(task) < policy.reset_after_s * 1_000
        return task.status.reason in STOPPED_OUTSIDE and was_stopped_outside(task) and is_short

    return sum(1 for _ in takewhile(is_quick, reversed(slot.dead)))


def _count_failures(slot: Slot, latest: Task, policy: RestartPolicy) -> int:
    """Return how many failures count towards the limit of restarts (`max_attempts`).

    These are the tasks of the latest revision that ended by themselves within the policy's window.
    """
    since_ms = _ended_at_ms(latest) - policy.window_s * 1_000 if policy.window_s else 0
    return sum(
        task.revision == latest.revision
        and task.desired <= DesiredState.RUNNING
        and is_failure(task)
        and _ended_at_ms(task) >= since_ms
        for task in slot.dead
    )


def _ended_at_ms(task: Task) -> int:
    """Return when the task ended, in log time.

    An agent's clock is compared only with itself.
    """
    return task.created_at_ms + _ran_ms(task)


def _ran_ms(task: Task) -> int:
    """Return how long the task ran, by its agent's clock."""
    started = task.status.started_at_ms
    return 0 if started is None else max(0, task.status.since_ms - started)


def end_of(task: Task, most: int | None = MAX_QUOTED) -> str:
    """Return how the task ended, as the end of a sentence that quotes `most` characters."""
    status = task.status
    words = status.message or status.reason.value
    quoted = words if most is None or len(words) <= most else f"{words[:most]}…"
    if status.reason is Reason.FENCED:
        return "was stopped by its agent, which had lost all managers"
    match status.state:
        case TaskState.COMPLETE:
            return "completed"
        case TaskState.LOST:
            return "was lost with its node"
        case TaskState.REJECTED:
            return f"could not start ({quoted})"
        case _:
            return f"failed ({quoted})"
