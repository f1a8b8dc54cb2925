"""Carry out agents' commands: register nodes, and record the observed states of tasks."""

from attrs import evolve

from meshswarm.errors import Conflict, Denied, Invalid, NotFound
from meshswarm.ids import TaskId, Version
from meshswarm.model.disk_use import DISK_LOW, DISK_OK
from meshswarm.model.node import MAX_EVENTS, REJOINED, SHUTTING_DOWN, Node, NodeEvent, NodeState
from meshswarm.model.node_condition import NodeCondition, Symptoms
from meshswarm.model.task import Reason, Task, TaskState, TaskStatus
from meshswarm.store.commands import RegisterNode, ReportTasks
from meshswarm.store.lookups.restored import inherited_labels
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.nodes import AnnounceRestart, AnnounceShutdown, ReportSymptoms
from meshswarm.store.transaction import Transaction

MAX_NODES = 10_000
"""How many nodes the cluster may have. Further nodes are refused."""

MAX_RESTART_MS = 3_600_000
"""The longest restart that a node may announce."""

MAX_MESSAGE = 1_000
"""The longest status message, in characters. Longer ones are cut."""

MANY = 4
"""From this number of rows on, writing all of them together is faster."""


def register_node(transaction: Transaction, command: RegisterNode) -> Effects:
    """Create or refresh a node's row. A name belongs to the first key that registered it."""
    view = transaction.view
    member = view.members.get(command.node_id)
    if member is not None and member.is_removed:  # a manager that lags behind may still serve it
        raise Denied(f"the key of {command.name} was removed from the cluster")
    namesake = view.node_named(command.name)
    if namesake is not None and namesake.id != command.node_id:
        raise Conflict(
            f"a node named {command.name!r} exists already, with another key ({namesake.id})",
            hint=f"choose another [node] name, or use the key of {command.name!r}",
        )
    present = view.nodes.get(command.node_id)
    if present is None:
        if len(view.nodes) >= MAX_NODES:
            raise Invalid(f"the cluster has {MAX_NODES} nodes, its limit")
        present = Node(
            id=command.node_id,
            name=command.name,
            role=command.role,
            labels={**inherited_labels(view, command.name), **command.labels},
            state=NodeState.UNKNOWN,
            since_ms=view.clock_ms,
        )
    if command.incarnation < present.incarnation:
        raise Conflict(
            f"a newer process of node {present.name} has registered already",
            hint="two processes run with the same key: stop one of them",
        )
    if present.name != command.name:
        raise Conflict(f"this key belongs to node {present.name!r}, not {command.name!r}")
    updated = evolve(
        present,
        role=command.role,
        address=command.address,
        incarnation=command.incarnation,
        description=command.description,
        events=_events_after(present, command.description.low_disk, view.clock_ms),
        restart_ms=0 if command.incarnation > present.incarnation else present.restart_ms,
        is_shutting_down=present.is_shutting_down and command.incarnation == present.incarnation,
        symptoms=present.symptoms if command.incarnation == present.incarnation else Symptoms(),
    )
    if present.is_left_out and command.incarnation > present.incarnation:
        event = NodeEvent(at_ms=view.clock_ms, event=REJOINED, message="it knows of the recovery")
        updated = evolve(updated, events=(*updated.events, event)[-MAX_EVENTS:])
    if updated == view.nodes.get(command.node_id):
        return ((command.name, "unchanged"),)
    transaction.put_node(updated)
    if present.is_shutting_down and not updated.is_shutting_down:
        _doubt_tasks(transaction, updated)
    return ((command.name, "registered"),)


def _doubt_tasks(transaction: Transaction, node: Node) -> None:
    """Keep the tasks from before a reboot out of the traffic, until the node reports on them."""
    version, message = Version(transaction.view.index), "its host has shut down since it was seen"
    for task in transaction.view.tasks_on(node.id):
        if task.status.state is TaskState.RUNNING:
            status = evolve(task.status, reason=Reason.RUNTIME_UNAVAILABLE, message=message)
            transaction.put_task(evolve(task, status=status, version=version))


def _events_after(node: Node, low_disk: str, now_ms: int) -> tuple[NodeEvent, ...]:
    """Return the node's events, with a new one if its disks have become low or have recovered."""
    if bool(low_disk) == bool(node.description.low_disk):
        return node.events
    name = DISK_LOW if low_disk else DISK_OK
    event = NodeEvent(at_ms=now_ms, event=name, message=low_disk[:MAX_MESSAGE])
    return (*node.events, event)[-MAX_EVENTS:]


def _announcer(
    transaction: Transaction, command: AnnounceRestart | AnnounceShutdown | ReportSymptoms
) -> Node:
    node = transaction.view.nodes.get(command.node_id)
    if node is None:
        raise NotFound(f"there is no node {command.node_id!r}")
    if command.incarnation != node.incarnation:
        raise Conflict(f"another process of node {node.name} has registered")
    return node


def announce_shutdown(transaction: Transaction, command: AnnounceShutdown) -> Effects:
    """Record that the node's host shuts down. Its availability stays as the user has set it."""
    node = _announcer(transaction, command)
    if not node.is_shutting_down:
        message = "it leaves the traffic, and its tasks without local data move"
        event = NodeEvent(at_ms=transaction.view.clock_ms, event=SHUTTING_DOWN, message=message)
        events = (*node.events, event)[-MAX_EVENTS:]
        transaction.put_node(evolve(node, is_shutting_down=True, events=events))
    return ((node.name, "shuts down"),)


def announce_restart(transaction: Transaction, command: AnnounceRestart) -> Effects:
    """Record how long the node may be silent while it restarts."""
    node = _announcer(transaction, command)
    if not 0 < command.restart_ms <= MAX_RESTART_MS:
        raise Invalid(f"a restart may take up to {MAX_RESTART_MS} ms, not {command.restart_ms}")
    transaction.put_node(evolve(node, restart_ms=command.restart_ms))
    return ((node.name, "restarts"),)


def report_symptoms(transaction: Transaction, command: ReportSymptoms) -> Effects:
    """Record a node's observations: one condition of each kind, and only nodes that exist."""
    node, said, known = _announcer(transaction, command), command.symptoms, transaction.view.nodes
    conditions = {
        condition.kind: NodeCondition(condition.kind, condition.message[:MAX_MESSAGE])
        for condition in said.conditions
    }
    symptoms = Symptoms(
        conditions=tuple(conditions.values()),
        unreached=tuple(sorted({node_id for node_id in said.unreached if node_id in known})),
        lossy=tuple(sorted({node_id for node_id in said.lossy if node_id in known})),
    )
    transaction.put_node(evolve(node, symptoms=symptoms))
    return ()


def report_tasks(transaction: Transaction, command: ReportTasks) -> Effects:
    """Record the reported statuses of this node's tasks, if they move the task forward."""
    tasks, version = transaction.view.tasks, Version(transaction.view.index)
    rows: dict[TaskId, Task] = {}
    for report in command.reports:
        task = rows.get(report.task_id) or tasks.get(report.task_id)
        if task is None or task.node_id != command.node_id:
            continue
        status = _forward(task, report.status)
        if status != task.status:
            rows[task.id] = evolve(task, status=status, version=version)
    if len(rows) < MANY:
        for row in rows.values():
            transaction.put_task(row)
    else:
        transaction.put_tasks(list(rows.values()))
    return ()


def _forward(task: Task, reported: TaskStatus) -> TaskStatus:
    """Return the task's status after a report.

    A task never returns to an earlier state, and a final state stays. If the agent of a LOST task
    still reports how the task ended, only the message is kept.
    """
    present = task.status
    if len(reported.message) > MAX_MESSAGE:
        reported = evolve(reported, message=reported.message[:MAX_MESSAGE])
    if present.state is TaskState.LOST and reported.state.is_terminal:
        return evolve(present, reason=Reason.NODE_RETURNED, message=reported.message)
    if present.state.is_terminal or reported.state < present.state:
        return present
    return reported
