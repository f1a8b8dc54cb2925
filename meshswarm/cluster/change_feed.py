"""Wake those parts of a manager that watch the state, and tell them which rows have changed.

A slow watcher loses nothing. The keys that have changed are merged until its next look, and beyond
`MAX_KEYS` it has to look at everything. The watcher of a node is woken by the tasks of that node
alone. With hundreds of sessions, waking each of them for every change would take all of a manager's
time.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from operator import itemgetter

from meshswarm.ids import NodeId, TaskId
from meshswarm.pacing.waiting import Turns
from meshswarm.store.assignments import concerns_all_nodes
from meshswarm.store.view import Key, Table, View

ALL = frozenset(Table)

MAX_KEYS = 50_000
"""How many changed keys are kept for one watcher. Beyond that, the watcher has to look at
everything."""

MAX_TOLD = 5_000
"""The most changed keys that `publish` passes on. More would hold the event loop, so the watchers
are then told to look at everything."""


class Watch:
    """One watcher of the state. It holds no view: an old one would keep all its rows in memory."""

    def __init__(self, feed: ChangeFeed, tables: frozenset[Table] = ALL) -> None:
        self.tables = tables
        self._feed = feed
        self._keys: set[Key] | None = None
        self._woken = asyncio.Event()
        self._woken.set()

    async def wait(self) -> None:
        """Return as soon as something has changed since the last `take`."""
        await self._woken.wait()

    @property
    def has_news(self) -> bool:
        """Whether something has changed since the last `take`."""
        return self._woken.is_set()

    def take(self) -> tuple[View, frozenset[Key] | None]:
        """Return the newest view and the keys of the rows that have changed since the last call.
        The keys are None if any row may have changed."""
        self._woken.clear()
        keys = None if self._keys is None else frozenset(self._keys)
        self._keys = set()
        return self._feed.view, keys

    def tell(self, changed: frozenset[Key] | None) -> None:
        """Note the changed keys of a newer view. None means that any row may have changed."""
        if changed is None or self._keys is None:
            self._keys = None
        else:
            self._keys.update(changed)
            if len(self._keys) > MAX_KEYS:
                self._keys = None
        self._woken.set()

    def wake(self) -> None:
        """Wake the watcher for a reason outside the feed."""
        self._woken.set()


class ChangeFeed:
    """Holds the newest view of this manager, and its watchers."""

    def __init__(self, view: View) -> None:
        self.view = view
        self.turns = Turns()
        """Schedules the watchers' work."""
        self._watches: dict[Watch, None] = {}
        self._by_node: dict[NodeId, dict[Watch, None]] = {}

    @contextmanager
    def watching(self, tables: frozenset[Table] = ALL) -> Iterator[Watch]:
        """Watch these tables while the block runs."""
        watch = Watch(self, tables)
        self._watches[watch] = None
        try:
            yield watch
        finally:
            del self._watches[watch]

    @contextmanager
    def watching_node(self, node_id: NodeId) -> Iterator[Watch]:
        """Watch the tasks of this node, including former ones, while the block runs."""
        watch = Watch(self)
        self._by_node.setdefault(node_id, {})[watch] = None
        try:
            yield watch
        finally:
            watches = self._by_node[node_id]
            del watches[watch]
            if not watches:
                del self._by_node[node_id]

    def wake(self, table: Table) -> None:
        """Wake the watchers of this table, although none of its rows has changed."""
        for watch in self._watches:
            if table in watch.tables:
                watch.wake()

    def publish(self, view: View, changed: frozenset[Key] | None) -> None:
        """Make `view` the newest one, and wake the watchers of changed tables."""
        before, self.view = self.view, view
        if changed is not None and not changed:
            return
        if changed is not None and len(changed) > MAX_TOLD:
            changed = None
        tables = ALL if changed is None else frozenset(map(itemgetter(0), changed))
        for watch in self._watches:
            if not watch.tables.isdisjoint(tables):
                watch.tell(changed)
        is_of_data = not tables.isdisjoint((Table.SERVICES, Table.HELD_VOLUMES, Table.VOLUME_SETS))
        if changed is None or (is_of_data and concerns_all_nodes(before, view, changed)):
            for watches in self._by_node.values():
                for watch in watches:
                    watch.tell(None)
        elif self._by_node and Table.TASKS in tables:
            self._tell_nodes(before, changed)

    def _tell_nodes(self, before: View, changed: frozenset[Key]) -> None:
        """Wake the watchers of the nodes that have these tasks.

        A task never gets another node. If the task or its node is gone, `before` shows the node.
        """
        keys: dict[NodeId, list[Key]] = {}
        for key in changed:
            table, name = key
            if table is not Table.TASKS:
                continue
            task = self.view.tasks.get(TaskId(name))
            task = task if task and task.node_id else before.tasks.get(TaskId(name))
            if task is not None and task.node_id in self._by_node:
                keys.setdefault(task.node_id, []).append(key)
        for node_id, some in sorted(keys.items()):  # in the same order in each simulated run
            for watch in self._by_node[node_id]:
                watch.tell(frozenset(some))
