"""Define the fence: what ends a task at its deadline without the agent's help."""

from collections.abc import Collection, Mapping, Sequence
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
    lease_ms: int
    """The task's `stop_after`."""
    runtime: RuntimeKind
    runtime_id: str
    grace_s: float
    """The time from the deadline to SIGKILL."""
    stop_signal: str = "SIGTERM"
    """Empty once the agent has sent the signal itself."""
    is_starting: bool = False
    """Whether the task's first process may not exist yet."""
    can_be_cut: bool = True
    """Whether `Fence.obstacle` has nothing to say about the task."""
    must_be_cut: bool = False
    """Whether the task is replaced before its grace period ends, as those of volume groups are."""
    addresses: tuple[str, ...] = ()
    """The task's addresses in networks across hosts."""
    held_until_ms: int = 0
    """Until then, nothing that the task sends may leave. A later order can end that earlier."""
    companions: tuple[str, ...] = ()
    """The addresses that the task still reaches while it is held: those of its volume group."""


class Fence(Protocol):
    """Stops a task's traffic at its last deadline, and sends its stop signal. It kills the task
    after the grace period. It outlives the agent's process, but not the host's boot."""

    def obstacle(self, spec: TaskSpec) -> str:
        """Return why the traffic of such a task cannot be stopped on this host; "" if it can."""

    async def prepare(self) -> None:
        """Get ready for `hold`, so that no lease is spent on that. `hold` reports any failure."""

    async def hold(
        self, tasks: Sequence[Leased], released: Collection[TaskId]
    ) -> Mapping[TaskId, str]:
        """Put these deadlines in force, also earlier ones, and forget the `released` tasks.

        Other tasks keep their deadlines, but at most one lease from now. A deadline that has passed
        is never moved. Return the obstacles that have appeared for single tasks.

        :raises OSError: if the deadlines may not be in force.
        """

    def has_cut(self, task_id: TaskId) -> bool:
        """Return whether the task's deadline passed before it ended or was released."""
