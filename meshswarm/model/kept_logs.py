"""Define the output that is kept of ended tasks: their logs on nodes, and their last words."""

from attrs import field, frozen

from meshswarm.ids import NodeId, Version
from meshswarm.model.task import Task

# --- logs that nodes keep of removed tasks --------------------------------------------------------


LIST_KEPT, READ_KEPT = "kept_logs.list", "kept_logs.read"
LIST_COPIES, READ_COPY = "kept_logs.list_copies", "kept_logs.read_copy"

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
        names = (task.id, task.stack, task.service_name, f"{task.service_name}.{task.slot}")
        return target in names or (len(ending) >= 5 and task.id.startswith(ending))


@frozen(kw_only=True)
class LogCopy(KeptLog):
    """The description of the copy that a manager keeps of a log on another node."""

    node_name: str
    """The name of the task's node, which may have left the cluster since."""
    until_ms: int = 0
    """The time of the newest line; 0 if there is none."""
    is_finished: bool = False
    """Whether the task has ended, and its node has sent its last line."""
    is_ahead: bool = False
    """Whether the task's node has lost lines that the copy has, as after a power cut."""
    holder: NodeId = field(default=NodeId(""))
    """The manager that has listed the copy. The reader sets it."""


@frozen(kw_only=True)
class KeptRequest:
    """The logs to list, or the one to read."""

    targets: tuple[str, ...]
    tail: int | None = None
    stacks: tuple[str, ...] | None = None
    """The only stacks that the caller may read; None for all."""


# --- last words: the end of a failed task's output, which the managers keep -----------------------


MAX_LINES = 40

MAX_BYTES = 4_096
"""The size of all lines of one task, in UTF-8."""

MAX_OF_SERVICE = 10
MAX_OF_CLUSTER = 250
"""The number of tasks whose last words are kept. A new failure replaces the oldest one."""


@frozen(kw_only=True)
class KeptLine:
    """One line of output."""

    text: str
    at_ms: int | None = None
    is_stderr: bool = False


@frozen(kw_only=True)
class LastWords:
    """The last lines of one task. They stay when the task's own row is deleted."""

    task: Task
    lines: tuple[KeptLine, ...]
    kept_at_ms: int = 0
    version: Version = field(default=Version(0))


def failure_order(task: Task) -> tuple[int, str]:
    """Return a sort key that puts the oldest failure first."""
    return task.status.since_ms, task.id
