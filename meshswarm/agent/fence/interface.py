"""Define the fence: what ends a task at its deadline without the agent's help."""

from collections.abc import Collection, Sequence
from typing import Protocol

from attrs import frozen

from meshswarm.ids import TaskId
from meshswarm.model.service import RuntimeKind, TaskSpec


@frozen(kw_only=True)
class Leased:
    """A task that runs, or is about to start, with the end of its lease."""

    task_id: TaskId
    until_ms: int
    """The deadline, by the host's boot clock."""
    runtime: RuntimeKind
    runtime_id: str
    grace_s: float
    """The time from the deadline to SIGKILL."""
    stop_signal: str = "SIGTERM"
    is_starting: bool = False
    """Whether the task's first process may not exist yet."""


class Fence(Protocol):
    """Stops a task's traffic at its last deadline, and sends its stop signal. It kills the task
    after the grace period. It outlives the agent's process, but not the host's boot."""

    def obstacle(self, spec: TaskSpec) -> str:
        """Return why the traffic of such a task cannot be stopped on this host; "" if it can."""

    async def hold(self, tasks: Sequence[Leased], released: Collection[TaskId]) -> None:
        """Put these deadlines in force, also earlier ones, and forget the `released` tasks.

        Other tasks keep their deadlines. A deadline that has passed is never moved.

        :raises OSError: if the deadlines may not be in force.
        """

    def has_cut(self, task_id: TaskId) -> bool:
        """Return whether the task's deadline passed before it ended or was released."""
