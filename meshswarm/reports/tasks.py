"""Say which tasks have output, and how busy tasks and nodes are."""

from meshswarm.answers import NodeStats
from meshswarm.model.task import Task, TaskState


def may_have_written(task: Task) -> bool:
    """Return whether the task was started at all. Some are stopped or rejected before."""
    state = task.status.state
    if state in (TaskState.SHUTDOWN, TaskState.REJECTED):
        return task.status.started_at_ms is not None
    return state >= TaskState.STARTING


def busy_cores(before: NodeStats | None, after: NodeStats | None) -> float | None:
    """Return how many processors of a node were busy between two measurements; None if unknown."""
    if before is None or after is None or after.at_ns <= before.at_ns:
        return None
    return (after.busy_ns - before.busy_ns) / (after.at_ns - before.at_ns)


def task_cores(before: NodeStats | None, after: NodeStats | None, task_id: str) -> float | None:
    """Return how many processors a task used between two measurements; None if unknown."""
    if before is None or after is None or after.at_ns <= before.at_ns:
        return None
    first, last = before.tasks.get(task_id), after.tasks.get(task_id)
    if first is None or last is None:
        return None
    return (last.cpu_ns - first.cpu_ns) / (after.at_ns - before.at_ns)
