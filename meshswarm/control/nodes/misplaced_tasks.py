"""Move tasks off nodes that no longer suit them: after a change of labels, when the host shuts
down or is unhealthy, or after a service that must run beside them has moved.

They leave like the tasks of a drained node (`drain`). A job's task may finish where it is.
"""

from collections.abc import Iterable

from meshswarm.control.colocation.groups import (
    all_groups,
    groups_in,
    is_apart,
    rejected_tasks,
    tasks_in,
)
from meshswarm.control.nodes.drain import is_evacuated, meets_constraints
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.company import alone, is_left_behind, needed_by
from meshswarm.control.volumes.host_volumes import held_by
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.task import Task
from meshswarm.store.commands import MoveTasks
from meshswarm.store.view import Key, Table, View

_OF_GROUPS = (Table.SERVICES, Table.JOBS, Table.NODES, Table.HELD_VOLUMES)
"""The tables that decide where a co-located group can run."""


def move_misfits(state: PassState, changed: frozenset[Key] | None) -> None:
    """Mark the misplaced tasks on the changed nodes (None: on all) for replacement elsewhere."""
    view = state.view
    nodes = (
        view.nodes if changed is None else (key for table, key in changed if table is Table.NODES)
    )
    mark_misfits_on(state, nodes)
    _follow_company(state, changed)
    _join_groups(state, changed)


def mark_misfits_on(state: PassState, nodes: Iterable[str]) -> None:
    """Mark the tasks on these nodes that the node itself does not suit."""
    view = state.view
    ids = (
        task_id for node in sorted(nodes) for task_id in view.tasks_by_node.get(NodeId(node), ())
    )
    if found := _misfits(view, (view.tasks[task_id] for task_id in ids)):
        state.do(MoveTasks(task_ids=tuple(sorted(found))))


def _misfits(view: View, tasks: Iterable[Task]) -> list[TaskId]:
    """Return the tasks that may leave and whose node is evacuated or fails their constraints."""
    fits: dict[tuple[ServiceId, int, NodeId | None], bool] = {}
    found: list[TaskId] = []
    for task in tasks:
        if _may_leave(view, task):
            alike = task.service_id, task.revision, task.node_id
            if alike not in fits:
                fits[alike] = meets_constraints(view, task)
            if not fits[alike] or is_evacuated(view, task):
                found.append(task.id)
    return found


def _follow_company(state: PassState, changed: frozenset[Key] | None) -> None:
    """Mark tasks for replacement if a service that they need beside them now runs elsewhere.

    `changed` names the tasks that may have moved (None: all).
    """
    view = state.view
    keys = (
        view.tasks if changed is None else (key for table, key in changed if table is Table.TASKS)
    )
    moved = {task.service_name for key in keys if (task := view.tasks.get(TaskId(key)))}
    if not moved:
        return
    for service_id in sorted(view.services):
        service = view.services[service_id]
        for name in needed_by(view, service):
            for task in alone(state.view, service, name) if name in moved else ():
                # One at a time, since a task that is to leave is no company for others.
                now = state.view.tasks[task.id]
                if _may_leave(state.view, now) and is_left_behind(state.view, now):
                    state.do(MoveTasks(task_ids=(task.id,)))


def _join_groups(state: PassState, changed: frozenset[Key] | None) -> None:
    """Mark tasks for replacement if the services that must run beside them cannot join them."""
    view = state.view
    is_of_groups = changed is None or any(table in _OF_GROUPS for table, _ in changed)
    if not is_of_groups and not _has_rejected_member(view, changed or ()):
        return
    tasks = (task for group in all_groups(view) for task in tasks_in(view, group))
    if found := sorted(
        t.id for t in tasks if _may_leave(view, t) and is_apart(view, t) and not held_by(view, t)
    ):
        state.do(MoveTasks(task_ids=tuple(found)))


def _has_rejected_member(view: View, changed: Iterable[Key]) -> bool:
    """Return whether a task has changed of a co-located service that some node has rejected."""
    groups = groups_in(view)
    keys = (key for table, key in changed if table is Table.TASKS) if groups else ()
    names = {task.service_name for key in keys if (task := view.tasks.get(TaskId(key)))}
    return any(name in groups and any(rejected_tasks(view, name)) for name in names)


def _may_leave(view: View, task: Task) -> bool:
    """Return whether the task can move to another node and is not marked yet."""
    if not task.is_live or task.leaves or not task.slot or task.network_task is not None:
        return False
    service = view.services.get(task.service_id)
    return service is not None and not service.spec.mode.is_job
