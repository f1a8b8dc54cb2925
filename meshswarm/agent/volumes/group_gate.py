"""Define what the agent asks the feature that keeps volume groups about their tasks."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Protocol

from meshswarm.agent.task_record import TaskRecord
from meshswarm.model.service import TaskSpec
from meshswarm.store.assignments import GroupAssignment

CheckStart = Callable[[Mapping[str, TaskSpec], Collection[str]], Awaitable[str]]
"""Returns which of these services could not start on this node once these volumes are here, and
why; "" if all could. Raises `Unavailable` if the engine does not answer."""


class VolumeGroups(Protocol):
    """Keeps the volume groups of a node."""

    def take(self, groups: Sequence[GroupAssignment]) -> None:
        """Note all volume groups that concern this node, as a manager has sent them."""

    def why_wait(self, group_id: str) -> str:
        """Return why no task may start with the group's volumes now; "" if tasks may start."""

    def alone_ms(self, group_id: str) -> int | None:
        """Return how long ago the volume group's standbys last promised; None if they never did.

        The age is negative while the lease is renewed ahead, because the group has no standby.
        """

    def is_given_up(self, group_id: str) -> bool:
        """Return whether the group's tasks must be cut off, so that no lease is renewed."""

    def has_any(self) -> bool:
        """Return whether this node owns a volume group that has a standby, or is a standby."""


def why_held_back(groups: VolumeGroups | None, record: TaskRecord) -> str:
    """Return why the task may not use its volumes yet; "" if it may."""
    if record.assignment is None or not record.assignment.volume_group:
        return ""
    if groups is None:
        return "this node cannot keep volumes that have a standby"
    return groups.why_wait(record.assignment.volume_group)


def is_given_up(groups: VolumeGroups | None, record: TaskRecord) -> bool:
    """Return whether the task must be cut off now: its group is seized, or its mount has failed."""
    return bool(groups and record.assignment and groups.is_given_up(record.assignment.volume_group))


def task_lease_age_ms(groups: VolumeGroups | None, record: TaskRecord | None, alone_ms: int) -> int:
    """Return the age of a task's lease, if no manager has known of its node for `alone_ms`."""
    if groups is None or record is None or record.assignment is None:
        return alone_ms
    promised_ms = groups.alone_ms(record.assignment.volume_group)
    return alone_ms if promised_ms is None else min(alone_ms, promised_ms)
