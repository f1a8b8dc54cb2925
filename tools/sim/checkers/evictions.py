"""Checks which running tasks a leader stops or moves.

A decision is committed some time after it was made, and agents report in between. So this module
applies the decision to the view on which it was made, and judges the result by rules of its own.
"""

from collections.abc import Iterable

from attrs import evolve

from meshswarm.forecast.clock import Violation
from meshswarm.ids import Index
from meshswarm.model.node import Availability
from meshswarm.model.rollout import UpdateOrder
from meshswarm.model.service import Mode, Service
from meshswarm.model.task import DesiredState, Reason, Task
from meshswarm.store.apply import apply_command
from meshswarm.store.commands import Batch
from meshswarm.store.view import View

MOST_MOVED = 10
"""The most tasks that a leader may move at a time without being asked to."""


def check_decision(before: View, batch: Batch, now_ms: int) -> None:
    """Raise `Violation` if this decision of a leader stops or moves tasks that it must not
    touch."""
    base = evolve(before, index=Index(before.index + 1), clock_ms=max(before.clock_ms, now_ms))
    after = apply_command(base, batch).view
    _check_moves(before, after)
    _check_data(before, after)
    for service in before.sorted_services():
        if service.spec.mode is Mode.REPLICATED and service.id in after.services:
            _check_service(before, after, service)


def _check_moves(before: View, after: View) -> None:
    """Check that a leader moves only a few tasks unasked, and none while earlier moves are under
    way."""
    old = {task.id for task in before.tasks.values() if task.leaves and task.is_live}
    new = {task.id for task in after.tasks.values() if task.leaves and task.is_live} - old
    if len(new) > MOST_MOVED or (old and new):
        raise Violation(f"{len(new)} tasks are to move while {len(old)} still do")


def _check_data(before: View, after: View) -> None:
    """Check that a slot with a volume on a host is placed where its data is.

    That is the node of the slot's last task that ran. If that task's row is gone, the store knows
    the node (`held_volumes`).
    """
    ran: dict[tuple[str, int], Task] = {}
    for task in sorted(before.tasks.values(), key=lambda task: task.fencing):
        if task.slot and task.status.started_at_ms is not None and before.spec_of(task).task.mounts:
            ran[task.service_name, task.slot] = task
    for task in after.tasks.values():
        last, old = ran.get((task.service_name, task.slot)), before.tasks.get(task.id)
        is_placed = task.node_id is not None and (old is None or old.node_id is None)
        if not is_placed or last is None or not after.spec_of(task).task.mounts:
            continue
        held = before.held_volumes.get(f"{task.service_name}.{task.slot}")
        is_newer = held is not None and held.placed_at > last.fencing.index
        home = held.node_id if held is not None and is_newer else last.node_id
        if task.node_id != home:
            raise Violation(f"{task.name} goes to {task.node_id}, its data is on {home}")


def _check_service(before: View, after: View, service: Service) -> None:
    slots = _by_slot(after.tasks_of(service.id))
    work = {slot for slot, tasks in slots.items() if any(map(_works, tasks))}
    taken = [
        task
        for slot, tasks in slots.items()
        for task in tasks
        if slot not in work and _was_taken(before, task) and not _is_overdue(after, task)
    ]
    preempted = [task for task in taken if task.ending is Reason.PREEMPTED]
    moved = [task for task in taken if task.revision == _newest(slots[task.slot]).revision]
    policies = service.spec.update, service.spec.rollback
    if all(policy.order is UpdateOrder.START_FIRST for policy in policies):
        early = [
            task.name
            for task in taken
            if task not in preempted and not _is_younger(task, slots[task.slot])
        ]
        if early:
            raise Violation(f"{early} are stopped before their replacements work")
    budget = service.spec.max_unavailable
    if budget is None or not (moved or preempted):
        return
    first = [policy for policy in policies if policy.order is UpdateOrder.STOP_FIRST]
    rollout = before.rollouts.get(service.id)
    is_rolled_out = rollout is not None and rollout.phase.is_active
    turns = max((policy.parallelism or 1_000_000 for policy in first), default=0)
    missing = service.spec.replicas - len(work)
    if missing > max(budget, turns if is_rolled_out else 0):
        names = [task.name for task in (*moved, *preempted)]
        raise Violation(
            f"{missing} slots of {service.spec.name} lack a task after {names} were stopped"
        )


def _by_slot(tasks: Iterable[Task]) -> dict[int, list[Task]]:
    found: dict[int, list[Task]] = {}
    for task in tasks:
        found.setdefault(task.slot, []).append(task)
    return found


def _works(task: Task) -> bool:
    return task.is_live and task.is_healthy


def _was_taken(before: View, task: Task) -> bool:
    """Return whether the task works and this decision stops it."""
    old = before.tasks.get(task.id)
    return task.desired is DesiredState.SHUTDOWN and old is not None and _works(old)


def _newest(tasks: list[Task]) -> Task:
    return max(tasks, key=lambda task: (task.created_at_ms, task.is_live, task.attempt))


def _is_younger(task: Task, slot: list[Task]) -> bool:
    """Return whether an older task of the slot stays.

    That happens when a rollout is replaced by another: the younger task has the abandoned revision.
    """
    return any(other.is_live and other.created_at_ms < task.created_at_ms for other in slot)


def _is_overdue(view: View, task: Task) -> bool:
    """Return whether the deadline of the task's drained node has passed, so that it must leave."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    is_drained = node is not None and node.availability is Availability.DRAIN
    return is_drained and node is not None and 0 < node.drain_by_ms <= view.clock_ms
