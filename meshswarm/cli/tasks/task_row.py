"""Make the row of a task. Pure. It is apart from the other rows, so that `ps` starts quickly."""

from meshswarm.cli.terminal.output import Row
from meshswarm.model.node import NodeState
from meshswarm.model.task import DesiredState, Task
from meshswarm.reports.wording import instant, node_name, state_in_words
from meshswarm.store.view import View


def task_row(view: View, task: Task, *, is_replaced: bool = False) -> Row:
    """Return the row of a task.

    An ended task that has been replaced is no longer desired to run.
    """
    status = task.status
    node = node_name(view, task.node_id)
    revisions = view.revisions.get(task.service_id)
    revision = None if revisions is None else revisions.get(task.revision)
    is_over = is_replaced and status.state.is_terminal and task.desired < DesiredState.SHUTDOWN
    return {
        "id": task.id,
        "name": f"{task.service_name}.{task.slot or node or '-'}",
        "service": task.service_name,
        "slot": task.slot,
        "node": node,
        "node_state": None if (its := _node_state(view, task)) is None else its.value,
        "desired": DesiredState.SHUTDOWN.label if is_over else task.desired.label,
        "state": status.state.label,
        "reason": status.reason.value,
        "message": status.message or _of_its_node(view, task),
        "runtime_id": status.runtime_id,
        "health": status.health.value,
        "exit_code": status.exit_code,
        "revision": task.revision,
        "image": revision.task.image if revision else None,
        "attempt": task.attempt,
        "ports": list(status.published),
        "since_ms": status.since_ms or task.created_at_ms,
        "since": instant(status.since_ms or task.created_at_ms),
        "created_at": instant(task.created_at_ms),
    }


def _node_state(view: View, task: Task) -> NodeState | None:
    """Return the state of the task's node; None if it has no node, or the view lacks the node."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    return None if node is None else node.state


def _of_its_node(view: View, task: Task) -> str:
    """Return why the state of a task may be outdated: its node does not answer."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    is_silent = node is not None and node.state in (NodeState.SUSPECT, NodeState.DOWN)
    if node is None or not is_silent or not task.is_live:
        return ""
    return f"its node is {state_in_words(node)}"
