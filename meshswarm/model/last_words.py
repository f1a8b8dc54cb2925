"""Define last words: the end of a failed task's output, which the managers keep."""

from attrs import field, frozen

from meshswarm.ids import Version
from meshswarm.model.task import Task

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
