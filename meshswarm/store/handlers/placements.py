"""Carry out controllers' commands about the states of nodes, and the rows of tasks."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, MeshswarmError, NotFound
from meshswarm.ids import NodeId, ServiceId, TaskId, Version
from meshswarm.model.node import MAX_DOWNS, NodeState
from meshswarm.model.task import DesiredState, Fencing, Reason, Task, TaskState, TaskStatus
from meshswarm.store.commands import (
    AssignTask,
    CreateTask,
    ExplainTask,
    ForgetTask,
    LoseTask,
    SetDesired,
    SetNodeState,
)
from meshswarm.store.handlers.networks import Addressing
from meshswarm.store.outcome import Effects
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import View

MAX_TASKS = 500_000
"""How many task rows the cluster may have, including dead tasks. Further ones are refused."""


def set_node_state(transaction: Transaction, command: SetNodeState) -> Effects:
    """Record whether the leader considers the node ready, suspect or down."""
    node = transaction.view.nodes.get(command.node_id)
    if node is None:
        raise NotFound(f"there is no node {command.node_id!r}")
    clock_ms = transaction.view.clock_ms
    is_news = command.state is not node.state
    downs_ms, trusted_at_ms = node.downs_ms, command.trusted_at_ms
    if is_news and command.state is NodeState.DOWN:
        downs_ms = (*downs_ms, clock_ms)[-MAX_DOWNS:]
    transaction.put_node(
        evolve(
            node,
            state=command.state,
            message=command.message,
            since_ms=clock_ms if is_news else node.since_ms,
            held_since_ms=(node.held_since_ms or clock_ms) if command.is_held else 0,
            downs_ms=downs_ms,
            trusted_at_ms=node.trusted_at_ms if trusted_at_ms is None else trusted_at_ms,
        )
    )
    return ((node.name, command.state.value),)


def create_task(transaction: Transaction, command: CreateTask) -> Effects:
    """Create a task, with or without a node."""
    view = transaction.view
    transaction.put_task(Addressing(view).addressed(_created(view, command)))
    return ()


def assign_task(transaction: Transaction, command: AssignTask) -> Effects:
    """Bind a pending task to its node."""
    view = transaction.view
    task = _assigned(view, command, _fencing(view), _just_assigned(view))
    transaction.put_task(Addressing(view).addressed(task))
    return ()


def each_task_once(
    many: Callable[[Transaction, Any], Sequence[MeshswarmError | None]],
) -> Callable[[Transaction, Any], list[Effects | MeshswarmError]]:
    """Return a function that carries out any commands about tasks, one after the other.

    It calls `many`, which takes only commands about different tasks, as few times as possible.
    """

    def carry_out(transaction: Transaction, commands: Sequence[Any]) -> list[Any]:
        parts: list[dict[TaskId, Any]] = [{}]
        for command in commands:
            if command.task_id in parts[-1]:
                parts.append({})
            parts[-1][command.task_id] = command
        errors = [error for part in parts for error in many(transaction, list(part.values()))]
        return [() if error is None else error for error in errors]

    return carry_out


def place_tasks(
    transaction: Transaction, commands: Sequence[CreateTask | AssignTask]
) -> list[MeshswarmError | None]:
    """Carry out commands about different tasks, at a third of the cost. Returns an error or None
    for each command."""
    view = transaction.view
    left = MAX_TASKS - len(view.tasks)
    fencing, status = _fencing(view), _just_assigned(view)
    rows: list[Task] = []
    errors: list[MeshswarmError | None] = []
    for command in commands:
        try:
            if isinstance(command, CreateTask):
                rows.append(_created(view, command, rows_left=left))
                left -= 1
            else:
                rows.append(_assigned(view, command, fencing, status))
        except MeshswarmError as error:
            errors.append(error)
        else:
            errors.append(None)
    assert len({row.id for row in rows}) == len(rows), "a task is placed twice"
    transaction.put_tasks(list(map(Addressing(view).addressed, rows)))
    transaction.keep()
    return errors


def _created(view: View, command: CreateTask, rows_left: int | None = None) -> Task:
    """Return the new row. `rows_left` is how many more rows the cluster may have. If it is None,
    the rows are counted."""
    service = view.services.get(command.service_id)
    if service is None:
        raise NotFound(f"service {command.service_id} is gone")
    if service.version != command.service_version:
        raise Conflict(
            f"service {service.spec.name} is at version {service.version}, "
            f"not {command.service_version}"
        )
    if command.task_id in view.tasks:
        raise Conflict(f"task {command.task_id} exists")
    if (MAX_TASKS - len(view.tasks) if rows_left is None else rows_left) <= 0:
        raise Invalid(f"the cluster has {MAX_TASKS} tasks, its limit")
    if command.revision not in view.revisions[command.service_id]:
        raise NotFound(f"service {service.spec.name} has no revision {command.revision}")
    if command.node_id is not None:
        _require_node(view, command.node_id)
    return Task(
        id=command.task_id,
        service_id=command.service_id,
        service_name=service.spec.name,
        stack=service.spec.stack,
        slot=command.slot,
        revision=command.revision,
        node_id=command.node_id,
        devices=command.devices,
        network_task=command.network_task,
        hostname=command.hostname,
        desired=command.desired,
        status=TaskStatus(
            state=TaskState.ASSIGNED if command.node_id else TaskState.PENDING,
            reason=command.reason,
            message=command.message,
            since_ms=view.clock_ms,
        ),
        fencing=_fencing(view) if command.node_id else Fencing(),
        attempt=command.attempt,
        not_before_ms=command.not_before_ms,
        created_at_ms=view.clock_ms,
        version=Version(view.index),
    )


def _assigned(view: View, command: AssignTask, fencing: Fencing, status: TaskStatus) -> Task:
    """Return the task's row, bound to its node."""
    # All fields are written out, because `evolve` takes three times as long, and a deploy does
    # this for thousands of tasks.
    task, nodes = view.tasks.get(command.task_id), view.nodes
    if task is None or task.node_id is not None or command.node_id not in nodes:
        task = _unplaced(view, command.task_id)
        _require_node(view, command.node_id)
    return Task(
        id=task.id,
        service_id=task.service_id,
        service_name=task.service_name,
        stack=task.stack,
        slot=task.slot,
        revision=task.revision,
        node_id=command.node_id,
        devices=command.devices,
        network_task=task.network_task,
        hostname=task.hostname,
        desired=task.desired,
        ending=task.ending,
        status=status,
        fencing=fencing,
        attempt=task.attempt,
        not_before_ms=task.not_before_ms,
        created_at_ms=task.created_at_ms,
        version=Version(view.index),
    )


def explain_task(transaction: Transaction, command: ExplainTask) -> Effects:
    """Record why a task waits."""
    task = _unplaced(transaction.view, command.task_id)
    status = evolve(task.status, reason=command.reason, message=command.message)
    transaction.put_task(evolve(task, status=status))
    return ()


def set_desired(transaction: Transaction, command: SetDesired) -> Effects:
    """Move the desired state forward. A task that never got a node ends at once."""
    transaction.put_task(_desired(transaction.view, command))
    return ()


def set_many_desired(
    transaction: Transaction, commands: Sequence[SetDesired]
) -> list[MeshswarmError | None]:
    """Carry out commands about different tasks. Returns an error or None for each command."""
    rows, errors = _each_row(partial(_desired, transaction.view), commands)
    transaction.put_tasks(rows)
    transaction.keep()
    return errors


def _desired(view: View, command: SetDesired) -> Task:
    """Return the task's row with the new desired state."""
    task = _task(view, command.task_id)
    if command.desired <= task.desired:
        raise Conflict(f"task {task.id} is desired {task.desired.label} already")
    if task.grace_s is not None and view.clock_ms > task.grace_until_ms:
        task = evolve(task, grace_s=None)
    ending = task.ending if command.reason is Reason.NONE else command.reason
    status, is_live = task.status, command.desired <= DesiredState.RUNNING
    is_unplaced = task.node_id is None and status.started_at_ms is None
    if is_unplaced and not (is_live and not status.state.is_terminal):
        status = TaskStatus(
            state=TaskState.SHUTDOWN,
            reason=Reason.STOPPED,
            message="it was no longer wanted before it had a node",
            since_ms=view.clock_ms,
        )
    version = Version(view.index)
    return evolve(task, desired=command.desired, ending=ending, status=status, version=version)


def lose_task(transaction: Transaction, command: LoseTask) -> Effects:
    """Give up a task whose node is down."""
    task = _task(transaction.view, command.task_id)
    if task.status.state.is_terminal:
        raise Conflict(f"task {task.id} is {task.status.state.label} already")
    status = evolve(
        task.status,
        state=TaskState.LOST,
        reason=Reason.NODE_DOWN,
        message=command.message,
        since_ms=transaction.view.clock_ms,
    )
    transaction.put_task(evolve(task, status=status))
    return ()


def forget_task(transaction: Transaction, command: ForgetTask) -> Effects:
    """Delete the row of a task that has ended."""
    task = _forgotten(transaction.view, command)
    transaction.drop_task(task)
    _forget_revisions(transaction, {task.service_id})
    return ()


def forget_tasks(
    transaction: Transaction, commands: Sequence[ForgetTask]
) -> list[MeshswarmError | None]:
    """Carry out commands about different tasks. Returns an error or None for each command."""
    rows, errors = _each_row(partial(_forgotten, transaction.view), commands)
    transaction.drop_tasks(rows)
    _forget_revisions(transaction, {row.service_id for row in rows})
    transaction.keep()
    return errors


def _forgotten(view: View, command: ForgetTask) -> Task:
    task = _task(view, command.task_id)
    if not task.status.state.is_terminal:
        raise Conflict(f"task {task.id} is still {task.status.state.label}")
    return task


def _forget_revisions(transaction: Transaction, service_ids: Collection[ServiceId]) -> None:
    """Delete the unused revisions of those services that were removed."""
    for service_id in sorted(service_ids):
        if service_id not in transaction.view.services:
            transaction.prune_revisions(service_id, keep=0)


def _each_row[C](
    row_of: Callable[[C], Task], commands: Sequence[C]
) -> tuple[list[Task], list[MeshswarmError | None]]:
    """Return the rows that the commands write or delete, and an error or None for each command."""
    rows: list[Task] = []
    errors: list[MeshswarmError | None] = []
    for command in commands:
        try:
            rows.append(row_of(command))
        except MeshswarmError as error:
            errors.append(error)
        else:
            errors.append(None)
    return rows, errors


def _just_assigned(view: View) -> TaskStatus:
    return TaskStatus(state=TaskState.ASSIGNED, since_ms=view.clock_ms)


def _fencing(view: View) -> Fencing:
    return Fencing(term=view.term, index=view.index)


def _task(view: View, task_id: TaskId) -> Task:
    task = view.tasks.get(task_id)
    if task is None:
        raise NotFound(f"task {task_id} is gone")
    return task


def _unplaced(view: View, task_id: TaskId) -> Task:
    task = _task(view, task_id)
    if task.node_id is not None:
        raise Conflict(f"task {task_id} is bound to node {task.node_id}")
    return task


def _require_node(view: View, node_id: NodeId) -> None:
    if node_id not in view.nodes:
        raise NotFound(f"node {node_id} is gone")
