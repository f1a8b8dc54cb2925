"""Hand a slot over from a running task to a successor that must not run beside it.

The successor is created *ahead*: it gets a node, and fetches its image, configs and secrets there.
Only then is the old task stopped. If the fetch fails, the old task runs on.
"""

from collections.abc import Sequence

from meshswarm.control.nodes.drain import goes_by_ms, is_overdue
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.priorities import budget_of
from meshswarm.control.services.slots import Slot
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.model.node import NodeState
from meshswarm.model.service import RuntimeKind, Service, TaskSpec
from meshswarm.model.task import Task, TaskState
from meshswarm.store.view import View


def waits_for_fetch(state: PassState, slot: Slot, spec: TaskSpec) -> Task | None:
    """Return the slot's task that runs on until a successor with this spec is fetched.

    Return None if no task runs, or if there is nothing to fetch.
    """
    if spec.runtime is RuntimeKind.PROCESS and not spec.files:
        return None
    return _running(state, [task for task in slot.tasks if task.is_live])


def still_serving(
    state: PassState, service: Service, ahead: Task, live: Sequence[Task]
) -> Task | None:
    """Return the task among `live` that `ahead` will replace; None if it may stop now."""
    old = _running(state, live)
    if old is None or (_is_fetched(state.view, ahead) and _may_stop(state, service, old, ahead)):
        return None
    if (by_ms := goes_by_ms(state.view, old)) is not None:
        state.look_again(service.id, by_ms)
    return old


def is_called_off(view: View, service: Service, task: Task, live: Sequence[Task]) -> bool:
    """Return whether the task is ahead in vain: its node is down, or its rollout is paused."""
    others = [
        other for other in live if other is not task and other.status.state is TaskState.RUNNING
    ]
    if not task.is_ahead or not others:
        return False
    if task.node_id is not None and is_lost(view, task.node_id):
        return True
    rollout = view.rollouts.get(service.id)
    is_paused = rollout is not None and rollout.phase.is_paused
    return is_paused and all(other.revision != task.revision for other in others)


def _running(state: PassState, live: Sequence[Task]) -> Task | None:
    """Return the task that is worth keeping: a healthy one if possible, and else the newest."""
    found = [
        task
        for task in live
        if task.status.state is TaskState.RUNNING and not is_overdue(state.view, task, state.now_ms)
    ]
    return max(reversed(found), key=lambda task: task.is_healthy, default=None)


def _is_fetched(view: View, task: Task) -> bool:
    """Return whether the task has all that it needs, on a node that has not fallen silent since."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    is_there = node is not None and node.state is NodeState.READY
    return is_there and task.status.state is TaskState.READY


def _may_stop(state: PassState, service: Service, old: Task, ahead: Task) -> bool:
    """Return whether a move still keeps to `max_unavailable`, as others may have failed since."""
    if old.revision != ahead.revision or not old.is_healthy:
        return True
    return budget_of(state.view, service, with_handovers=False) >= 1
