"""Carry out commands about nodes: drain or label them, remove them, and record events."""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.ids import Version
from meshswarm.model.kept_logs import MAX_BYTES, MAX_LINES, LastWords
from meshswarm.model.node import (
    MAX_EVENTS,
    UNHEALTHY_EVENT,
    WELL,
    Node,
    NodeEvent,
    NodeRole,
    NodeState,
)
from meshswarm.model.service import RestartCondition, Service
from meshswarm.model.task import DesiredState, Reason, Task, TaskState
from meshswarm.model.volume import MountKind
from meshswarm.store.commands import MoveTasks, UpdateNode
from meshswarm.store.handlers.volumes import forget_node_volumes
from meshswarm.store.lookups.group_prospects import groups_keeping
from meshswarm.store.lookups.vitals import next_to_go
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.nodes import ForgetNode, RecordNodeEvent, SetConditions
from meshswarm.store.topics.vitals import KeepLastWords
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

MAX_DRAIN_S = 30 * 86_400
"""The longest deadline of a drain, in seconds."""

MAX_MESSAGE = 300
"""The longest message of an event, in characters. Longer ones are cut."""

MOST_NAMED = 5
"""How many tasks a refusal names."""


def update_node(transaction: Transaction, command: UpdateNode) -> Effects:
    """Set a node's availability and labels."""
    node = transaction.view.nodes.get(command.node_id)
    if node is None:
        raise NotFound(f"there is no node {command.node_id!r}", hint="meshswarm node ls")
    if not 0 <= command.drain_s <= MAX_DRAIN_S:
        raise Invalid(f"a node is drained within 0 to {MAX_DRAIN_S} s, not {command.drain_s:g} s")
    by_ms = transaction.view.clock_ms + round(1_000 * command.drain_s) if command.drain_s else 0
    updated = evolve(
        node,
        availability=command.availability or node.availability,
        drain_by_ms=node.drain_by_ms if command.availability is None else by_ms,
        labels=node.labels if command.labels is None else command.labels,
    )
    if updated == node:
        return ((node.name, "unchanged"),)
    transaction.put_node(updated)
    return ((node.name, "updated"),)


def move_tasks(transaction: Transaction, command: MoveTasks) -> Effects:
    """Mark the tasks that are to be replaced on other nodes."""
    view, version = transaction.view, Version(transaction.view.index)
    rows = (view.tasks.get(task_id) for task_id in dict.fromkeys(command.task_ids))
    moved = [
        evolve(task, leaves=command.leaves, version=version)
        for task in rows
        if task is not None
        and task.is_live
        and task.node_id is not None
        and task.leaves is not command.leaves
    ]
    transaction.put_tasks(moved)
    what = f"{len(moved)} to move" if command.leaves else f"{len(moved)} to stay"
    return (("tasks", what),)


def forget_node(transaction: Transaction, command: ForgetNode) -> Effects:
    """Delete a worker that is down, and the rows of its tasks. Refused if one of these tasks is
    live and has volumes on the node."""
    view = transaction.view
    node = view.nodes.get(command.node_id)
    if node is None:
        raise NotFound(f"there is no node {command.node_id!r}", hint="meshswarm node ls")
    if node.role is NodeRole.MANAGER:
        raise Conflict(
            f"{node.name} is a manager, and the others count its vote",
            hint=f"start {node.name} on another host with its key file and an empty data directory",
        )
    if node.state is not NodeState.DOWN:
        raise Conflict(
            f"{node.name} is {node.state.value}, not down",
            hint=f"meshswarm node drain {node.name}, then stop meshswarm on that host",
        )
    remove_node(transaction, node, command.keeps_results)
    return ((node.name, "removed"),)


def remove_node(transaction: Transaction, node: Node, keeps_results: bool = False) -> None:
    """Delete a node and the rows of its tasks, except for the results that are to be kept.

    :raises Conflict: if one of these tasks is live and has volumes on the node, or if a volume
        group needs the node.
    """
    for reason in groups_keeping(transaction.view, node.id):
        hint = reason.command or "try again then; `meshswarm doctor` names any obstacle"
        raise Conflict(reason.statement, hint=hint)
    refuse_live_volumes(transaction.view, node)
    forget_node_volumes(transaction, node)
    results = list(_results_on(transaction.view, node)) if keeps_results else []
    for task in transaction.view.tasks_on(node.id):
        transaction.drop_task(task)
    for task in results:
        status = evolve(task.status, has_unnamed_volumes=False)
        transaction.put_task(evolve(task, node_id=None, devices=(), addresses={}, status=status))
    transaction.drop_node(node.id)


def _results_on(view: View, node: Node) -> Iterator[Task]:
    """Yield the node's tasks without whose rows a job or a migration would run again.

    A job's task that has not ended is lost, so that its restart policy decides what follows.
    """
    tasks = sorted(view.tasks_on(node.id), key=lambda x: (x.created_at_ms, x.is_live, x.id))
    latest = {(task.service_id, task.slot): task for task in tasks}
    for task in tasks:
        service, status = view.services.get(task.service_id), task.status
        if service is None or not task.slot or task.desired is DesiredState.REMOVE:
            continue
        if _prepares_data(view, service, node):
            continue
        if not service.spec.mode.is_job:
            may_end = view.spec_of(task).task.restart.condition is not RestartCondition.ANY
            is_latest = task is latest[task.service_id, task.slot]
            if may_end and is_latest and status.state is TaskState.COMPLETE:
                yield task
        elif status.state.is_terminal:
            yield task
        else:
            lost = evolve(status, state=TaskState.LOST, reason=Reason.NODE_DOWN)
            message = f"node {node.name} was removed"
            yield evolve(task, status=evolve(lost, message=message, since_ms=view.clock_ms))


def _prepares_data(view: View, service: Service, node: Node) -> bool:
    """Return whether a service may fill a volume for others, and that work can go with the node.

    It does not if a mirror has taken the volume to another node.
    """
    groups = (row for row in view.volume_sets.values() if row.mirror and row.primary != node.id)
    safe = {name for row in groups for name in row.names}
    mounts = (mount for mount in service.spec.task.mounts if mount.source not in safe)
    kinds = {mount.kind for mount in mounts if not mount.read_only}
    is_for_others = not service.spec.mode.is_job or service.spec.name in view.dependents
    return is_for_others and not kinds.isdisjoint((MountKind.VOLUME, MountKind.BIND))


def refuse_live_volumes(view: View, node: Node) -> None:
    """Raise `Conflict` if a live task of this node has volumes there."""
    tasks = view.tasks_on(node.id)
    held = {(row.service, row.slot) for row in view.held_volumes.values() if row.node_id == node.id}
    kept = (task for task in tasks if (task.service_name, str(task.slot or node.id)) in held)
    if live := sorted(task.name for task in kept if task.is_live):
        named = ", ".join(live[:MOST_NAMED]) + (" ..." if len(live) > MOST_NAMED else "")
        raise Conflict(f"{node.name} still has {named}", hint=f"meshswarm why {live[0]}")


def record_event(transaction: Transaction, command: RecordNodeEvent) -> Effects:
    """Add the event to the node's row, which keeps the last few events."""
    node = transaction.view.nodes.get(command.node_id)
    if node is None:
        raise NotFound(f"there is no node {command.node_id!r}")
    event = NodeEvent(
        at_ms=transaction.view.clock_ms,
        event=command.event,
        message=command.message[:MAX_MESSAGE],
    )
    transaction.put_node(evolve(node, events=(*node.events, event)[-MAX_EVENTS:]))
    return ((node.name, command.event),)


def set_conditions(transaction: Transaction, command: SetConditions) -> Effects:
    """Record the verdict, with an event if the node has other conditions than before."""
    before = transaction.view.nodes.get(command.node_id)
    if before is None:
        raise NotFound(f"there is no node {command.node_id!r}")
    transaction.put_node(node := evolve(before, conditions=command.conditions))
    if node.why_unhealthy == before.why_unhealthy:
        return ()
    event = RecordNodeEvent(
        node_id=node.id,
        event=UNHEALTHY_EVENT if node.conditions else WELL,
        message=node.why_unhealthy,
    )
    return record_event(transaction, event)


def keep_last_words(transaction: Transaction, command: KeepLastWords) -> Effects:
    """Record the last lines of a failed task, so that they outlive its node."""
    view, lines = transaction.view, command.lines
    task = view.tasks.get(command.task_id)
    if task is None or task.service_id not in view.services:
        raise NotFound(f"there is no task {command.task_id!r:.80}")
    if len(lines) > MAX_LINES or sum(len(line.text.encode()) for line in lines) > MAX_BYTES:
        raise Invalid(f"last words have at most {MAX_LINES} lines and {MAX_BYTES} bytes")
    if task.id in view.last_words:
        return ()
    if (oldest := next_to_go(view, task.service_id)) is not None:
        transaction.drop_row(Table.LAST_WORDS, oldest.id)
    row = LastWords(task=task, lines=lines, kept_at_ms=view.clock_ms)
    transaction.put_row(Table.LAST_WORDS, task.id, row)
    return ()
