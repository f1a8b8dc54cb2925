"""Find the tasks that keep a node: those whose data a user must move, and those of a shutdown."""

from meshswarm.control.nodes.drain import goes_by_ms, is_evacuated
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.nowhere import why_nowhere
from meshswarm.control.scheduling.schedule import home_of_task
from meshswarm.control.standby.planned_moves import target_of
from meshswarm.control.standby.prospects import prospect_of
from meshswarm.control.volumes.homes import forget_command, move_advice
from meshswarm.control.volumes.host_volumes import held_by, is_lost
from meshswarm.ids import NodeId
from meshswarm.model.task import Task
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.lookups.group_prospects import groups_keeping
from meshswarm.store.lookups.volume_groups import group_among, is_switching, sorted_groups
from meshswarm.store.lookups.volume_transfers import name_of, transfer_using
from meshswarm.store.view import View

MOST_NAMED = 20
"""How many tasks of a node are described."""


def is_kept(view: View, task: Task) -> bool:
    """Return whether the task's data keeps it on its node, however long a drain waits.

    Global tasks and those of jobs end by themselves, and so does a task with a drain deadline or
    with volumes that are being moved or that a standby is taking over.
    """
    service, node_id = view.services.get(task.service_id), task.node_id
    if service is None or node_id is None or not task.is_live or not task.slot:
        return False
    if service.spec.mode.is_job or goes_by_ms(view, task) is not None:
        return False
    volumes = held_by(view, task)
    if (row := group_among(view, volumes, (node_id,))) is not None:
        return bool(prospect_of(view, row).command)
    return bool(volumes) and not any(transfer_using(view, node_id, volume) for volume in volumes)


def way_off(view: View, task: Task) -> str:
    """Return the command that lets a kept task leave its node."""
    assert task.node_id is not None, "a kept task has a node"
    volumes, is_down = held_by(view, task), is_lost(view, task.node_id)
    if (row := group_among(view, volumes, (task.node_id,))) is not None:
        return str(prospect_of(view, row))
    if not is_down and (move := move_advice(view, volumes, name_of(view, task.node_id))):
        return move
    force = "" if is_down else " --force"
    return f"to give the data up: {forget_command(view, volumes, (task.node_id,))}{force}"


def why_node_stays(view: View, node_id: NodeId) -> list[str]:
    """Return a sentence for each task or set that keeps the node until a user acts."""
    kept = (task for task in view.tasks_on(node_id) if is_kept(view, task))
    kept = (task for task in kept if not group_among(view, held_by(view, task), (node_id,)))
    groups = groups_keeping(view, node_id, prospect_of)
    return [str(group) for group in groups if group.command][:MOST_NAMED] + [
        f"{name_of(view, node_id)} stays as long as {task.service_name}.{task.slot} has its "
        f"volumes there; {way_off(view, task)}"
        for task in sorted(kept, key=lambda task: (task.service_name, task.slot))[:MOST_NAMED]
    ]


# `lost_tasks` marks the tasks that can leave such a node, and `drain` moves them.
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
    ) + [row.title for row in sorted_groups(view) if _moves(view, row, node_id)]


def _moves(view: View, row: VolumeGroup, node_id: NodeId) -> bool:
    """Return whether the group is leaving the node or is about to, or is on its way to the node."""
    if row.takeover is not None:
        return node_id in (row.primary, row.takeover.target)
    return row.primary == node_id and (is_switching(row) or target_of(view, row) is not None)


def _has_a_way_out(state: PassState, task: Task) -> bool:
    view = state.view
    for other in state.slots_of(task.service_id).rows_of((task.slot,)):
        if other.is_live and other.node_id is not None and other.id != task.id:
            return not view.nodes[other.node_id].is_shutting_down
    home = home_of_task(state, task)
    colocated = home if home and home.company else None
    return not why_nowhere(state, view.spec_of(task).task, task.service_name, home=colocated)
