"""Count the slots whose tasks have all ended and are not replaced.

Such a slot stays as it is until the service changes. So a pass need not build it, however many of
them a job has.
"""

from collections import Counter
from collections.abc import Sequence

from meshswarm.control.ordered_set import Ordered
from meshswarm.control.scheduling.score import RECENT_MS, counts_against_node
from meshswarm.control.services.restart import restart_of, stays_down
from meshswarm.control.services.slots import slots_of
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.service import RestartCondition
from meshswarm.model.task import DesiredState, Task, TaskState
from meshswarm.store.view import View


class FinishedSlots:
    """The numbers of one service's finished slots, by their outcome."""

    def __init__(self) -> None:
        self.complete: set[int] = set()
        """Slots in which a task of the current revision has completed."""
        self.failed = Ordered[int]()
        """The other slots whose last task has the current revision."""
        self.outdated = Ordered[int]()
        """Slots that never had a task of the current revision."""
        self.well: set[int] = set()
        """The complete slots in which a rollout would find no failure."""
        self.troubled = Ordered[int]()
        """All other complete slots, and the failed ones."""
        self._failures_in: dict[int, list[Task]] = {}
        """The tasks that count against their nodes, by slot."""
        self._failures_on: dict[tuple[int, NodeId], Ordered[tuple[int, TaskId]]] = {}
        """The same tasks by revision and node, in the order of their creation."""

    def add(self, view: View, tasks: Sequence[Task]) -> bool:
        """Add the numbered slot with these tasks if it is finished; return whether it is."""
        if not all(map(_has_ended, tasks)):
            return False
        service, (slot,) = view.services[tasks[0].service_id], slots_of(tasks)
        latest = slot.tasks[-1]
        policy = restart_of(service, view.spec_of(latest).task)
        states = [task.status.state for task in tasks if task.revision == service.revision]
        is_outdated = latest.revision != service.revision
        if stays_down(slot, policy, service.revision) is None or (is_outdated and states):
            return False
        if is_outdated:
            self.outdated.add(slot.number)
        else:
            (self.complete if TaskState.COMPLETE in states else self.failed).add(slot.number)
            is_well = (
                states == [TaskState.COMPLETE] and policy.condition is not RestartCondition.ANY
            )
            (self.well if is_well else self.troubled).add(slot.number)
        for task in filter(counts_against_node, tasks):
            self._failures_in.setdefault(slot.number, []).append(task)
            self._failures_on.setdefault(_place_of(task), Ordered()).add(_age_of(task))
        return True

    def discard(self, number: int) -> None:
        """Remove the slot from all groups."""
        if number not in self.complete and not (self.failed or self.outdated):
            return
        for group in (self.complete, self.failed, self.outdated, self.well, self.troubled):
            group.discard(number)
        for task in self._failures_in.pop(number, ()):
            self._failures_on[_place_of(task)].discard(_age_of(task))

    def recent_failures(self, revision: int, now_ms: int) -> Counter[NodeId]:
        """Return what `score.recent_failures` would return for the tasks of these slots."""
        oldest = (now_ms - RECENT_MS + 1, TaskId(""))
        return Counter(
            {
                node_id: failures.count_from(oldest)
                for (number, node_id), failures in self._failures_on.items()
                if number == revision
            }
        )


def _has_ended(task: Task) -> bool:
    return task.status.state.is_terminal and task.desired is not DesiredState.REMOVE


def _place_of(task: Task) -> tuple[int, NodeId]:
    assert task.node_id is not None, "only a placed task counts against a node"
    return task.revision, task.node_id


def _age_of(task: Task) -> tuple[int, TaskId]:
    return task.created_at_ms, task.id
