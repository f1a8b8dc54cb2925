"""Sum up the history of a slot, and tell stable tasks from tasks that keep crashing."""

from attrs import frozen

from meshswarm.control.rollouts.turns import began_ms, policy_of
from meshswarm.control.services.restart import is_failure, why_over
from meshswarm.control.services.slots import Slot
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import Service
from meshswarm.model.task import DesiredState, Health, Task, TaskState
from meshswarm.store.view import View

LONGEST_WATCH_MS = 60_000
"""A restarted task is watched for at most this time, however long the earlier ones ran."""

LOOP_FAILURES = 5
"""How many failures in a row make a crash loop. By default their pauses add up to 3.5 s."""

SETTLED_MS = 10_000
"""The least time that a task must run to end a crash loop."""


@frozen(kw_only=True)
class History:
    """What the earlier tasks of a slot say about its present."""

    failures: int = 0
    """How many tasks in a row have ended without being asked to."""
    failed: Task | None = None
    """The last of them."""
    since_ms: int = 0
    """When the slot last worked for a while, as far as that is still known."""
    is_looping: bool = False
    """Whether the slot is in a crash loop."""
    is_given_up: bool = False
    """Whether the last task has failed, and its restart policy allows no further one."""
    is_fresh: bool = False
    """Whether the task runs again after a failure, and is not stable yet."""

    @property
    def is_crashing(self) -> bool:
        """Return whether the slot will not work again by itself."""
        return self.is_looping or self.is_given_up


def history_of(view: View, service: Service, slot: Slot, now_ms: int) -> History:
    """Return the summary of a slot's tasks."""
    count, failed, live = failures(slot), last_failure(slot), slot.live
    if not count or failed is None:
        return History()
    is_broken = slot.tasks[-1].status.state in (TaskState.FAILED, TaskState.REJECTED)
    # The count outlives a task that is stopped or lost.
    is_restarted = live is not None and live.attempt > 0 and slot.dead[-1] is failed
    series = slot.dead[-count:]
    began = next((x for x in reversed(series) if ran_ms(x) >= LONGEST_WATCH_MS), series[0])
    return History(
        failures=count,
        failed=failed,
        since_ms=began.status.since_ms,
        is_looping=is_looping(service, slot, now_ms),
        is_given_up=is_broken and why_over(view, service, slot) is not None,
        is_fresh=bool(live and is_restarted and not is_stable(view, service, slot, live, now_ms)),
    )


def is_looping(service: Service, slot: Slot, now_ms: int) -> bool:
    """Return whether the slot is in a crash loop.

    The loop ends once a task has run twice as long as the failed ones. Otherwise a task that
    crashes every few minutes would seem well most of the time.
    """
    if failures(slot) < LOOP_FAILURES or (failed := last_failure(slot)) is None:
        return False
    reset_ms = 1_000 * service.spec.task.restart.reset_after_s
    longest_ms = max(map(ran_ms, slot.dead[: slot.dead.index(failed) + 1][-LOOP_FAILURES:]))
    calm_ms = max(SETTLED_MS, min(2 * longest_ms, reset_ms))
    later, latest = slot.tasks[slot.tasks.index(failed) + 1 :], slot.tasks[-1]
    ends = [*(task.created_at_ms for task in later[1:]), now_ms]
    lasted = [
        end_ms - max(task.created_at_ms, task.not_before_ms)
        for task, end_ms in zip(later, ends, strict=False)
        if task.status.state.is_terminal
    ]
    if latest.status.state is TaskState.RUNNING:
        lasted.append(now_ms - began_ms(latest, now_ms))
    return ran_ms(failed) < reset_ms and max(lasted, default=0) < calm_ms


def last_failure(slot: Slot) -> Task | None:
    """Return the slot's latest task that ended without being asked to; None if there is none."""
    ended = (task for task in reversed(slot.dead) if task.desired <= DesiredState.RUNNING)
    return next((task for task in ended if is_failure(task)), None)


def failures(slot: Slot) -> int:
    """Return how many tasks in a row have ended in the slot without being asked to, up to now.

    The count starts again after a task that was asked to stop, as the pauses do.
    """
    latest, failed = slot.latest, last_failure(slot)
    if latest is None or failed is None or failed.revision != latest.revision:
        return 0
    if latest.desired > DesiredState.RUNNING:
        return 0
    return latest.attempt + (latest is failed)


def is_stable(view: View, service: Service, slot: Slot, task: Task, now_ms: int) -> bool:
    """Return whether the running task has run for long enough to count as stable.

    That is as long as a rollout would watch it. After failures it is also at least twice as long as
    the longest failed task ran, up to `LONGEST_WATCH_MS`.
    """
    policy = policy_of(view, service)
    watched_ms = round(1_000 * max(watch_s(policy, task), policy.min_healthy_s or 0))
    if task.attempt:
        longest_ms = longest_failed_ms(slot, task.revision)
        watched_ms = max(watched_ms, min(2 * longest_ms, LONGEST_WATCH_MS))
    return now_ms - began_ms(task, now_ms) >= watched_ms


def watch_s(policy: UpdatePolicy, task: Task) -> float:
    """Return for how long after its start a rollout waits to see whether the task fails."""
    has_passed = task.status.health is Health.HEALTHY and not task.attempt
    return 0.0 if policy.trusts_health and has_passed else policy.monitor_s


def longest_failed_ms(slot: Slot, revision: int) -> int:
    """Return the longest run of the slot's tasks of this revision that ended by themselves."""
    ended = (task for task in slot.dead if task.desired <= DesiredState.RUNNING)
    return max((ran_ms(task) for task in ended if task.revision == revision), default=0)


def ran_ms(task: Task) -> int:
    """Return how long the task ran, by its agent's clock."""
    status = task.status
    is_known = status.started_at_ms is not None and status.state is not TaskState.LOST
    return max(0, status.since_ms - (status.started_at_ms or 0)) if is_known else 0
