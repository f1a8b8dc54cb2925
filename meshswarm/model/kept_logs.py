"""Define the logs that nodes keep of removed tasks, and the calls that read them."""

from attrs import frozen

from meshswarm.model.task import Task

LIST_KEPT, READ_KEPT = "kept_logs.list", "kept_logs.read"

KEPT_DAYS, KEPT_BYTES, KEPT_TASKS = 7, 512 << 20, 2_000
"""How long a node keeps such logs, their compressed size together, and their number."""

TASK_LINES, TASK_BYTES = 200_000, 32 << 20
"""How many last lines of one task are kept, and their compressed size at most."""


@frozen(kw_only=True)
class KeptLog:
    """The description of one kept log."""

    task: Task
    kept_at_ms: int
    size_bytes: int = 0
    """0 if no lines are kept."""
    gap: str = ""
    """Why lines are missing; empty if the log is complete."""

    def is_meant_by(self, target: str) -> bool:
        """Return whether the text names the task, its slot, its service or its stack."""
        task, ending = self.task, target.rpartition(".")[2]
        names = (task.stack, task.service_name, f"{task.service_name}.{task.slot}")
        return target in names or (len(ending) >= 5 and task.id.startswith(ending))


@frozen(kw_only=True)
class KeptRequest:
    """The logs to list, or the one to read."""

    targets: tuple[str, ...]
    tail: int | None = None
    stacks: tuple[str, ...] | None = None
    """The only stacks that the caller may read; None for all."""
