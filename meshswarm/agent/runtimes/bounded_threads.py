"""Run blocking calls in a limited number of threads, so that one that hangs does not hold up the
others.

A call that lasts longer than `stuck_s` no longer counts, so another one may start in its place.
Once `spare` calls hang, further ones wait. Threads are kept for later calls, since starting one
holds up the event loop. They are daemon threads: a process that ends does not wait for answers that
nobody will read.
"""

import asyncio
import contextlib
import logging
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

log = logging.getLogger(__name__)


class Calls:
    """Runs `width` calls at once, besides at most `spare` that hang. Each call must be repeatable.

    If a caller is cancelled, its call keeps running and keeps its place.
    """

    def __init__(self, name: str, width: int, *, spare: int = 0, stuck_s: float = 60.0) -> None:
        self._name = name
        self._stuck_s = stuck_s
        self._spare = spare
        self._free = asyncio.Semaphore(width)
        self._hanging: list[_Place] = []
        """Calls that hang and whose place could not be lent to others yet."""
        self._work: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._threads = self._busy = 0
        weakref.finalize(self, self._work.put, None)

    @property
    def spare(self) -> int:
        """Return how many more calls may hang before others have to wait for them."""
        return self._spare

    async def run[T](self, work: Callable[..., T], *arguments: Any) -> T:
        """Return the result of `work`, or raise its exception. Calls start in order."""
        await self._free.acquire()
        return await self._begun(work, *arguments)

    async def finish[T](self, work: Callable[..., T], *arguments: Any) -> T:
        """Do the same as `run`, but a caller that is cancelled first waits until the call has
        ended.

        So the call cannot undo what the caller's successor does.
        """
        await self._free.acquire()
        done = self._begun(work, *arguments)
        try:
            return await asyncio.shield(done)
        except asyncio.CancelledError:
            await asyncio.wait([done])
            if (error := done.exception()) is not None:
                log.info("a cancelled call failed: %s", error)
            raise

    def _begun[T](self, work: Callable[..., T], *arguments: Any) -> asyncio.Future[T]:
        """Start a call whose turn it is."""
        loop = asyncio.get_running_loop()
        place = _Place(self)
        hurry = loop.call_later(self._stuck_s, place.lend)
        done: Future[T] = Future()

        def carry_out() -> None:
            if done.set_running_or_notify_cancel():
                try:
                    done.set_result(work(*arguments))
                except BaseException as error:  # noqa: BLE001 -- the caller's to handle
                    done.set_exception(error)
            with contextlib.suppress(RuntimeError):  # the loop is closed, so no call is waiting
                loop.call_soon_threadsafe(end)

        def end() -> None:
            self._busy -= 1
            hurry.cancel()
            place.leave()

        self._work.put(carry_out)
        self._busy += 1
        if self._busy > self._threads:
            self._threads += 1
            threading.Thread(target=_work, args=(self._work,), name=self._name, daemon=True).start()
        return asyncio.wrap_future(done)


def _work(queue: SimpleQueue[Callable[[], None] | None]) -> None:
    """Carry out queued calls until None comes, and leave the None for the next thread."""
    while (work := queue.get()) is not None:
        work()
        del work  # `work` refers to `Calls`, whose end must end this thread
    queue.put(None)


class _Place:
    """One call's place among those that may run."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._is_lent = False

    def lend(self) -> None:
        """Let another call start, because this one hangs, unless too many hang already."""
        calls = self._calls
        if calls._spare > 0:
            calls._spare -= 1
            self._is_lent = True
            calls._free.release()
        else:
            calls._hanging.append(self)

    def leave(self) -> None:
        """Free the place, because the call has ended."""
        calls = self._calls
        if not self._is_lent:
            if self in calls._hanging:
                calls._hanging.remove(self)
            calls._free.release()
            return
        calls._spare += 1
        if calls._hanging:
            calls._hanging.pop(0).lend()
