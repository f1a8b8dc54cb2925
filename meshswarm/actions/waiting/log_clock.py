"""Follow the cluster's views and the log's time, so that time alone can end a wait."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager

from meshswarm.errors import first_of
from meshswarm.store.view import View

AGAIN_S = 1.0
"""After this time without a newer view, the last one is returned again."""


class LogTime:
    """Computes the present log time from a monotonic clock."""

    def __init__(self, clock_s: Callable[[], float]) -> None:
        self._clock_s = clock_s
        self._ahead_ms: int | None = None

    def now_ms(self, view: View) -> int:
        """Return the present log time. It never goes back, and is never behind the view's time."""
        clock_ms = round(1_000 * self._clock_s())
        ahead_ms = view.clock_ms - clock_ms
        self._ahead_ms = ahead_ms if self._ahead_ms is None else max(self._ahead_ms, ahead_ms)
        return clock_ms + self._ahead_ms


class Latest:
    """Returns views one after the other, and the last one again while there is no newer one."""

    def __init__(self) -> None:
        self._view: View | None = None
        self._coming: asyncio.Queue[View] = asyncio.Queue(maxsize=1)

    async def follow(self, views: AsyncGenerator[View, None]) -> None:
        """Store every view as it comes."""
        async with aclosing(views) as newer:
            async for view in newer:
                await self._coming.put(view)

    async def next(self, pause_s: float | None = None) -> View:
        """Return the next view, or the last one again after a pause, by default of `AGAIN_S`."""
        try:
            async with asyncio.timeout(None if self._view is None else pause_s or AGAIN_S):
                self._view = await self._coming.get()
        except TimeoutError:
            assert self._view is not None, "the first view is waited for"
        return self._view


@asynccontextmanager
async def latest_of(views: AsyncGenerator[View, None]) -> AsyncIterator[Latest]:
    """Follow these views until the block ends."""
    latest = Latest()
    try:
        async with asyncio.TaskGroup() as group:
            following = group.create_task(latest.follow(views), name="follow views")
            yield latest
            following.cancel()
    except ExceptionGroup as errors:
        raise first_of(errors) from errors
