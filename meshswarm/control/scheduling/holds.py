"""Keep resources of nodes free during one pass, for tasks that cannot be placed yet."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager

from meshswarm.control.scheduling.loads import Load, More
from meshswarm.ids import NodeId, ServiceId, TaskId


class Holds:
    """The part of `PassState` that holds resources: for preempting tasks, and for moving sets."""

    def __init__(self) -> None:
        self.loads: dict[NodeId, Load] = {}
        """The loads that were computed already. They include the held resources."""
        self.promised: set[TaskId] = set()
        """Waiting tasks for which others make way."""
        self.disturbed: set[ServiceId] = set()
        """Services with tasks that make way."""
        self.without_offer: dict[tuple[ServiceId, int], set[NodeId]] = {}
        """The nodes on which a service cannot preempt, by the number of commands at that time."""
        self._held: dict[NodeId, dict[TaskId, More]] = {}
        self._held_up_to: dict[tuple[NodeId, TaskId], int] = {}

    def hold(self, node_id: NodeId, task_id: TaskId, more: More, up_to: int | None = None) -> None:
        """Keep resources of the node for a waiting task. They count as taken for the rest of the
        pass, but `outranking` frees them for priorities above `up_to`."""
        self._held.setdefault(node_id, {})[task_id] = more
        self.loads.pop(node_id, None)
        if up_to is not None:
            self._held_up_to[node_id, task_id] = up_to

    @contextmanager
    def outranking(self, priority: int) -> Iterator[bool]:
        """Suspend the holds whose `up_to` is below this priority; yield whether there are any."""
        freed = [
            (node_id, task_id, self._held[node_id][task_id], up_to)
            for (node_id, task_id), up_to in self._held_up_to.items()
            if up_to < priority
        ]
        self.release([task_id for _, task_id, *_ in freed])
        try:
            yield bool(freed)
        finally:
            for one in freed:
                self.hold(*one)

    def held_on(self, node_id: NodeId) -> Collection[More]:
        """Return the resources that are kept free on the node for waiting tasks."""
        return self._held.get(node_id, {}).values()

    def release(self, task_ids: Collection[TaskId]) -> None:
        """Keep no resources for these tasks any more."""
        for node_id, held in self._held.items():
            for task_id in held.keys() & set(task_ids):
                del held[task_id]
                self._held_up_to.pop((node_id, task_id), None)
                self.loads.pop(node_id, None)
