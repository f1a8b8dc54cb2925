"""Choose which slots go first when a service has too many, and count its finished slots.

First go the slots whose task does not run, then those on the nodes with the most tasks of the
service. Slots with data go last, the highest number first: a slot that was added later may have
begun with an empty volume.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import heapify, heappop, heapreplace
from itertools import chain, filterfalse, islice, takewhile

from meshswarm.control.ordered_set import Ordered
from meshswarm.control.scheduling.score import RECENT_MS, counts_against_node
from meshswarm.control.services.restart import restart_of, stays_down
from meshswarm.control.services.slots import slots_of
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.service import RestartCondition
from meshswarm.model.task import DesiredState, Task, TaskState
from meshswarm.store.view import View


class Surplus:
    """The numbers of a service's slots, by the nodes on which their tasks run."""

    def __init__(self) -> None:
        self._numbers = Ordered[int]()
        self._idle = Ordered[int]()
        self._running: dict[NodeId, Ordered[int]] = {}
        self._nodes: dict[int, NodeId] = {}

    def __len__(self) -> int:
        return len(self._numbers)

    def put(self, number: int, node_id: NodeId | None) -> None:
        """Note that the slot's task runs on this node (None: that it does not run)."""
        if number in self._nodes or node_id is not None:
            self._unplace(number)
        self._numbers.add(number)
        if node_id is None:
            self._idle.add(number)
        else:
            self._nodes[number] = node_id
            self._running.setdefault(node_id, Ordered()).add(number)

    def drop(self, number: int) -> None:
        """Note that the service no longer has this slot."""
        self._numbers.discard(number)
        self._unplace(number)

    def _unplace(self, number: int) -> None:
        self._idle.discard(number)
        node_id = self._nodes.pop(number, None)
        if node_id is not None:
            beside = self._running[node_id]
            beside.discard(number)
            if not beside:
                del self._running[node_id]

    def on(self, node_id: NodeId) -> Iterable[int]:
        """Return the slots whose tasks run on the node."""
        return self._running.get(node_id, ())

    def first(self, most: int, has_data: Callable[[int], bool] = lambda _: False) -> list[int]:
        """Return the slots to remove first, `most` at most."""
        without_data = filterfalse(has_data, chain(self._idle.last(len(self)), self._fullest()))
        with_data = filter(has_data, self._numbers.last(len(self)))
        return list(islice(chain(without_data, with_data), most))

    def beyond(self, replicas: int, most: int | None = None) -> list[int]:
        """Return the slots with numbers above `replicas`, the greatest first, `most` at most."""
        greatest = self._numbers.last(len(self) if most is None else most)
        return list(takewhile(lambda number: number > replicas, greatest))

    def _fullest(self) -> Iterator[int]:
        """Yield the last slot of the fullest node, then continue as if that slot were gone.

        Of equally full nodes, the one with the highest slot number comes first.
        """
        heap = [(-len(beside), -beside.nth_last(1), node) for node, beside in self._running.items()]
        heapify(heap)
        while heap:
            length, number, node_id = heap[0]
            yield -number
            if length == -1:
                heappop(heap)
                continue
            beside = self._running[node_id]
            following = beside.nth_last(len(beside) + length + 2)
            heapreplace(heap, (length + 1, -following, node_id))


# --- finished slots -------------------------------------------------------------------------------
# A slot is finished if its tasks have all ended and are not replaced. It stays as it is until the
# service changes. So a pass need not build such slots, however many of them a job has.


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
