"""Tell stable tasks from tasks that keep crashing."""

from meshswarm.control.rollouts.turns import began_ms, policy_of
from meshswarm.control.services.restart import is_failure
from meshswarm.control.services.slots import Slot
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.service import Service
from meshswarm.model.task import DesiredState, Health, Task, TaskState
from meshswarm.store.view import View

LONGEST_WATCH_MS = 60_000
"""A restarted task is watched for at most this time, however long the earlier ones ran."""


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
