"""Apply committed entries in a thread, if they may write many tasks.

A single entry may write every task of a service, and the event loop must go on sending heartbeats
meanwhile. Applying has no side effects, so only its results have to be handled on the loop.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.cluster.consensus.early_apply import EarlyApply
from meshswarm.raft.types import Entry
from meshswarm.store.apply import Applied

BYTES_AT_ONCE = 32 << 10
"""Entries are handed to the thread together until they have this size."""

Finish = Callable[[Sequence[Entry], Sequence[Applied]], None]
"""Takes entries with their results, and publishes the last view."""


class ApplyThread:
    """Applies entries in order, each to the feed's newest view."""

    def __init__(self, feed: ChangeFeed, finish: Finish) -> None:
        self._feed = feed
        self._finish = finish
        self._entries: deque[Entry] = deque()
        """The entries that are not finished yet. Raft's log holds them too, and so limits them."""
        self._has_entries = asyncio.Event()

    @property
    def is_busy(self) -> bool:
        """Whether entries are unfinished. Later entries must then come here too."""
        return bool(self._entries)

    def add(self, committed: Sequence[Entry]) -> None:
        """Apply these entries after the earlier ones."""
        self._entries += committed
        self._has_entries.set()

    def forget(self) -> None:
        """Drop the unfinished entries, because a snapshot replaces the feed's view."""
        self._entries.clear()

    async def run(self) -> None:
        """Apply entries until cancelled."""
        thread = ThreadPoolExecutor(1, "apply")  # the shared threads may be busy for seconds
        try:
            while True:
                await self._has_entries.wait()
                self._has_entries.clear()
                while self._entries:
                    await self._apply_some(thread)
        finally:
            thread.shutdown(wait=False)

    async def _apply_some(self, thread: ThreadPoolExecutor) -> None:
        view, some, size = self._feed.view, list[Entry](), 0
        for entry in self._entries:
            some.append(entry)
            size += len(entry.data)
            if size >= BYTES_AT_ONCE:
                break
        loop = asyncio.get_running_loop()
        results = await loop.run_in_executor(thread, EarlyApply().apply_all, view, some)
        if self._feed.view is view:  # else a snapshot came meanwhile
            for _ in some:
                self._entries.popleft()
            self._finish(some, results)
