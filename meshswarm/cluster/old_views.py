"""Free the tasks of old views in parts.

A view shares its rows with newer views until they are replaced or deleted. The last holder of an
old view frees all those rows in one step, which stops every thread: 0.1 s for 50,000 tasks. Any
part of a manager may be that holder, for example a cache or a stream to a slow client.
"""

import asyncio
import weakref
from collections import deque
from collections.abc import Iterator, Mapping
from itertools import islice

from meshswarm.store.view import View

AT_ONCE = 2_000
"""How many tasks may be freed in one step. That takes up to 3 ms."""

Tables = list[Mapping[str, object]]
"""Those parts of a view that grow with its tasks. The table of tasks comes first."""


class OldViews:
    """Takes over the tasks of a view when its last holder drops it. Does nothing unless it runs."""

    def __init__(self) -> None:
        self._written = 0
        """How many rows have been replaced or deleted, at most."""
        self._dropped: deque[Tables] = deque()
        self._has_work = asyncio.Event()
        self._loop: asyncio.AbstractEventLoop | None = None

    def note(self, view: View, written: int = 0) -> None:
        """Note that a newer view has replaced this one, and has written this number of rows."""
        if self._loop is not None and len(view.tasks) > AT_ONCE:
            tables = [view.tasks, view.tasks_by_service, view.tasks_by_node, view.unplaced]
            weakref.finalize(view, self._take_over, tables, self._written).atexit = False
        self._written += written

    def _take_over(self, tables: Tables, written_before: int) -> None:
        """Keep the tables if many of their rows may be in no newer view. Any thread may call."""
        if (loop := self._loop) is not None and self._written - written_before > AT_ONCE:
            self._dropped.append(tables)
            loop.call_soon_threadsafe(self._has_work.set)

    async def run(self) -> None:
        """Free dropped views, one step in each turn of the event loop, until cancelled."""
        self._loop = asyncio.get_running_loop()
        try:
            while True:
                await self._has_work.wait()
                self._has_work.clear()
                while self._dropped:
                    for _ in _free(self._dropped.popleft()):
                        await asyncio.sleep(0)
        finally:
            self._loop = None
            self._dropped.clear()


def _free(tables: Tables) -> Iterator[None]:
    """Empty the list, and yield after each step. The rows outlive their table, and go in parts."""
    rows: list[object] = []
    unread = iter(tables[0].values())
    while len(rows) < len(tables[0]):
        rows += islice(unread, AT_ONCE)
        yield
    del unread
    while tables:
        tables.pop()
        yield
    while rows:
        del rows[-AT_ONCE:]
        yield
