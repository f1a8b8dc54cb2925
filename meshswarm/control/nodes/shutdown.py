"""Tell a node whose host shuts down which of its tasks are worth waiting for.

`misplaced_tasks` marks the tasks that can leave such a node, and `drain` moves them.
"""

from meshswarm.control.nodes.drain import is_evacuated
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.schedule import home_of_task, why_nowhere
from meshswarm.control.standby.takeovers import target_of
from meshswarm.ids import NodeId
from meshswarm.model.standby import VolumeSet
from meshswarm.model.task import Task
from meshswarm.store.lookups.standby import is_switching, sorted_sets
from meshswarm.store.view import View


def awaited_tasks(view: View, node_id: NodeId) -> list[str]:
    """Return the names of the node's tasks that are stopping, or that another host can take over.

    The volumes that a standby can take over follow. Successors on hosts that shut down too do not
    count, so such hosts never wait for each other.
    """
    state = PassState(view, view.clock_ms)
    running = (task for task in view.tasks_on(node_id) if not task.status.state.is_terminal)
    return sorted(
        f"{task.service_name}.{task.slot}"
        for task in running
        if not task.is_live or (is_evacuated(view, task) and _has_a_way_out(state, task))
    ) + [row.title for row in sorted_sets(view) if _moves(view, row, node_id)]


def _moves(view: View, row: VolumeSet, node_id: NodeId) -> bool:
    """Return whether the set is leaving the node or is about to, or is on its way to the node."""
    if row.takeover is not None:
        return node_id in (row.owner, row.takeover.target)
    return row.owner == node_id and (is_switching(row) or target_of(view, row) is not None)


def _has_a_way_out(state: PassState, task: Task) -> bool:
    view = state.view
    for other in state.slots_of(task.service_id).rows_of((task.slot,)):
        if other.is_live and other.node_id is not None and other.id != task.id:
            return not view.nodes[other.node_id].is_shutting_down
    home = home_of_task(state, task)
    tied = home if home and home.company else None
    return not why_nowhere(state, view.spec_of(task).task, task.service_name, home=tied)
