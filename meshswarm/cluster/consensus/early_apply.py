"""Apply entries early, while the leader waits for the others to write them, or in a thread.

Applying has no side effects, so its result can be computed in advance.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.raft.types import Entry, EntryKind
from meshswarm.store.apply import Applied, advance, apply
from meshswarm.store.outcome import Outcome
from meshswarm.store.view import View


class EarlyApply:
    """Computes the effect of the next entry before it is committed."""

    def __init__(self) -> None:
        self._foreseen: tuple[View, Entry, Applied] | None = None

    def look(self, view: View, entries: Sequence[Entry]) -> None:
        """Compute the effect of the entry that was just appended to the log after `view`.

        Do nothing if there are several entries: the first of them will be committed before its
        effect is computed.
        """
        if len(entries) == 1:
            (entry,) = entries
            if entry.index == view.index + 1 and entry.kind is EntryKind.NORMAL:
                self._foreseen = view, entry, _applied(view, entry)

    def apply_all(self, view: View, entries: Sequence[Entry]) -> list[Applied]:
        """Return the effect of each of these entries, which follow `view` in the log."""
        results: list[Applied] = []
        for entry in entries:
            assert entry.index == view.index + 1, f"applying {entry.index} after {view.index}"
            results.append(self.apply(view, entry))
            view = results[-1].view
        return results

    def apply(self, view: View, entry: Entry) -> Applied:
        """Return the effect of this entry on `view`."""
        if (foreseen := self._foreseen) is not None:
            self._foreseen = None
            if foreseen[0] is view and foreseen[1] is entry:
                return foreseen[2]
        return _applied(view, entry)


def _applied(view: View, entry: Entry) -> Applied:
    if entry.kind is not EntryKind.NORMAL:
        after = advance(view, index=entry.index, term=entry.term)
        return Applied(view=after, outcome=Outcome(index=entry.index), changed=frozenset())
    return apply(view, index=entry.index, term=entry.term, data=entry.data)


# --- committed entries that may write many tasks --------------------------------------------------
# A single entry may write every task of a service, and the event loop must go on sending heartbeats
# meanwhile. So a thread applies it, and only the results are handled on the loop.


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
