"""Say why a task's log cannot be read, and offer its last words instead."""

from meshswarm.answers import TaskLines
from meshswarm.model.node import NodeState
from meshswarm.model.task import Task
from meshswarm.store.view import View

REMOVED = "its log was removed from its node"


def why_unreadable(view: View, task: Task) -> str:
    """Return why the task's node need not be asked for the log; empty if it should be asked."""
    if task.id not in view.tasks:
        return REMOVED
    node = view.nodes.get(task.node_id) if task.node_id else None
    if node is None:
        return "its node has left the cluster"
    return "its node is down" if node.state is NodeState.DOWN else ""


def kept_lines(view: View, task: Task, tail: int | None = None) -> list[TaskLines]:
    """Return the task's last words, or the last `tail` of them, as its node would send them."""
    row = view.last_words.get(task.id)
    lines = () if row is None or tail == 0 else row.lines[-(tail or 0) :]
    return [
        TaskLines(
            stream="stderr" if one.is_stderr else "stdout", at_ms=one.at_ms, lines=(one.text,)
        )
        for one in lines
    ]


def gap_text(view: View, task: Task, name: str, why: str) -> str:
    """Return the sentence that tells users which lines of the task are missing."""
    if task.id in view.last_words:
        return f"only the last lines of {name} are kept: {why}"
    return f"no log of {name}: {why}"
