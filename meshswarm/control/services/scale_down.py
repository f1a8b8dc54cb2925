"""Choose which slots go first when a service has too many.

First go the slots whose task does not run, then those on the nodes with the most tasks of the
service. Slots with data go last, the highest number first: a slot that was added later may have
begun with an empty volume.
"""

from collections.abc import Callable, Iterable, Iterator
from heapq import heapify, heappop, heapreplace
from itertools import chain, filterfalse, islice, takewhile

from meshswarm.control.ordered_set import Ordered
from meshswarm.ids import NodeId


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
