"""Free the tasks of old views in parts.

A view shares its rows with newer views until they are replaced or deleted. The last holder of an
old view frees all those rows in one step, which stops every thread: 0.1 s for 50,000 tasks. Any
part of a manager may be that holder, for example a cache or a stream to a slow client.
"""

import asyncio
import weakref
from collections import deque
from itertools import islice
from typing import Any

from immutables import Map

from meshswarm.store.view import View

AT_ONCE = 1_000
"""How many tasks are freed in one turn of the event loop."""

FEW = 3_000
"""A view is freed as a whole if no more than this many rows were written after it."""

Tables = list[Map[Any, Any]]
"""Those parts of a view that grow with its tasks."""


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
        if self._loop is not None and len(view.tasks) > FEW:
            tables: Tables = [view.tasks, view.tasks_by_service, view.tasks_by_node, view.unplaced]
            weakref.finalize(view, self._take_over, tables, self._written).atexit = False
        self._written += written

    def _take_over(self, tables: Tables, written_before: int) -> None:
        """Keep the tables if many of their rows may be in no newer view. Any thread may call."""
        if (loop := self._loop) is not None and self._written - written_before > FEW:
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
                    tables = self._dropped.popleft()
                    while tables:
                        _free_some(tables)
                        await asyncio.sleep(0)
        finally:
            self._loop = None
            self._dropped.clear()


def _free_some(tables: Tables) -> None:
    """Delete up to `AT_ONCE` keys of the last table. The sets in an index become tables themselves.

    Dropping a whole table would touch each of its keys in one step, even if others hold them too.
    """
    table = tables.pop()
    rest = table.mutate()
    values = [rest.pop(key) for key in islice(table, AT_ONCE)]
    tables += [one for one in (rest.finish(), *values) if isinstance(one, Map) and one]
