"""Follow the tasks of a killed node until each is replaced, or it is clear that it will not be."""

import math
from collections.abc import Iterable

from attrs import frozen

from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.control.nodes.lost_tasks import borne_ms
from meshswarm.control.services.restart import restart_of, stays_down
from meshswarm.control.services.slots import Slot, slots_of
from meshswarm.ids import ServiceId, TaskId
from meshswarm.model.node import NodeState
from meshswarm.model.task import Reason, Task, TaskState
from meshswarm.store.view import View

LONGEST_WAIT_S = 45.0
"""A task whose service waits longer than this for a silent node is not followed."""

DECIDING_S = 2.0
"""The time that the leader gets to replace a task once its service no longer waits."""


@frozen(kw_only=True)
class Recovery:
    """The tasks of a killed node that have no replacement yet."""

    ended_before: frozenset[TaskId]
    """The tasks that had ended before the kill. They replace nothing."""
    left: tuple[Task, ...]

    def after(self, view: View) -> "Recovery":
        """Return the recovery without the tasks whose successors run or have completed."""
        slots = _slots(view, self.left)
        left = (task for task in self.left if not self._is_replaced(task, slots))
        return Recovery(ended_before=self.ended_before, left=tuple(left))

    def patience_s(self, view: View) -> float:
        """Return how long to wait for further replacements, in seconds since the election.

        The result is infinite until the node counts as down, and while a replacement is under way.
        """
        slots = _slots(view, self.left)
        return max((_patience_s(view, t, slots.get(_key(t))) for t in self.left), default=0.0)

    def _is_replaced(self, lost: Task, slots: dict[tuple[ServiceId, int], Slot]) -> bool:
        slot = slots.get(_key(lost))
        return slot is not None and any(
            task.is_healthy or task.status.state is TaskState.COMPLETE
            for task in slot.tasks
            if task.node_id != lost.node_id and task.id not in self.ended_before
        )


def recovery_of(view: View, lost: Iterable[Task]) -> Recovery:
    """Begin to follow these tasks, one for each slot. `view` is from before the kill."""
    ended = frozenset(task.id for task in view.tasks.values() if task.status.state.is_terminal)
    return Recovery(ended_before=ended, left=tuple({_key(task): task for task in lost}.values()))


def _patience_s(view: View, lost: Task, slot: Slot | None) -> float:
    """Return `Recovery.patience_s` for one task."""
    service = view.services.get(lost.service_id)
    if service is None or slot is None or slot.is_left:
        return 0.0
    if slot.live is None:
        run = view.runs.get(service.id)
        policy = restart_of(service, view.spec_of(slot.tasks[-1]).task)
        is_run_over = run is not None and run.phase.is_over
        return 0.0 if is_run_over or stays_down(slot, policy, service.revision) else math.inf
    if slot.live.node_id != lost.node_id:
        return 0.0 if slot.live.status.reason is Reason.NO_SUITABLE_NODE else math.inf
    node = view.nodes.get(lost.node_id) if lost.node_id else None
    if node is None or node.state is not NodeState.DOWN:
        return math.inf
    # The leader leaves a task on its dead node if no other node takes it, or its service waits.
    spec = view.spec_of(slot.live).task
    if not spec.lost_after_s and spec.stop_after_s is None:
        return 0.0
    borne_s = borne_ms(spec, LivenessPolicy()) / 1_000
    return borne_s + DECIDING_S if borne_s <= LONGEST_WAIT_S else 0.0


def _slots(view: View, tasks: Iterable[Task]) -> dict[tuple[ServiceId, int], Slot]:
    """Return all slots of the services of these tasks."""
    return {
        (service_id, slot.number): slot
        for service_id in {task.service_id for task in tasks}
        for slot in slots_of(view.tasks_of(service_id))
    }


def _key(task: Task) -> tuple[ServiceId, int]:
    return task.service_id, task.slot
