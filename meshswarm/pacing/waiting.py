"""Pace work: pause a loop until it is due, and share the event loop and the processor fairly."""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Iterable, Iterator
from contextlib import suppress


async def wait_at_most(timeout_s: float | None, work: Awaitable[object]) -> None:
    """Wait for the work, and cancel it without an error after `timeout_s`. None sets no limit."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await work


class Turns:
    """Limit the work in each turn of the loop, by making further coroutines wait for the next turn.

    A manager's heartbeats must not wait for all tasks, sessions or watchers that have news at the
    same time.
    """

    def __init__(self) -> None:
        self._waiting: deque[tuple[asyncio.Future[None], float]] = deque()
        self._left = 1.0
        """The part of this turn that is still free."""
        self._is_counting = False

    async def next(self, share: float = 1.0) -> None:
        """Return when the caller may work for a moment, in the order of the calls.

        `share` is the part of a turn that the work fills: 1 or more leaves no time for others.
        """
        loop = asyncio.get_running_loop()
        if not self._is_counting:
            self._is_counting = True
            self._left = 1.0 - share
            loop.call_soon(self._pass_on)
        elif not self._waiting and share <= self._left:
            self._left -= share
        else:
            turn = loop.create_future()
            self._waiting.append((turn, share))
            await turn

    def _pass_on(self) -> None:
        """Start the next turn with the coroutines that waited for it."""
        self._left = 1.0
        while self._waiting and (self._left == 1.0 or self._waiting[0][1] <= self._left):
            turn, share = self._waiting.popleft()
            if not turn.done():  # else its coroutine was cancelled
                turn.set_result(None)
                self._left -= share
        if self._left < 1.0:
            asyncio.get_running_loop().call_soon(self._pass_on)
        else:
            self._is_counting = False


MAX_PAUSE_S = 1.0
"""The longest pause between two slices. A slice seems long if the process was suspended."""


def unhurried[T](slices: Iterable[T], share: float) -> Iterator[T]:
    """Yield the slices slowly, so that other threads of this process get the rest of its time.

    Python runs one thread at a time. A thread that never waits takes its share of each turn of the
    event loop.
    """
    began = time.perf_counter()
    for part in slices:
        yield part
        worked = time.perf_counter() - began
        time.sleep(min(MAX_PAUSE_S, worked * (1 / share - 1)))
        began = time.perf_counter()
