"""Define the command that keeps the last lines of a failed task."""

from attrs import frozen

from meshswarm.ids import TaskId
from meshswarm.model.last_words import KeptLine


@frozen(kw_only=True)
class KeepLastWords:
    """Store the lines. If the service or the cluster is at its limit, drop its oldest ones."""

    task_id: TaskId
    lines: tuple[KeptLine, ...]
