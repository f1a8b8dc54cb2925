"""Turn work that delivers values into iterators that a program may leave at any time.

The work runs in a task of the connection. A task group inside a generator would cancel the
program's own code when the work fails (PEP 789).
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

type Put[T] = Callable[[T], Awaitable[None]]

CLOSED = "the connection is closed; use the cluster inside the block of meshswarm.connect()"


class Streams:
    """The open iterators of one connection."""

    def __init__(self, group: asyncio.TaskGroup) -> None:
        self._group = group
        self._tasks: set[asyncio.Task[Exception | None]] = set()
        self.is_closed = False

    async def of[T](
        self, work: Callable[[Put[T]], Awaitable[None]], *, only_newest: bool = False
    ) -> AsyncGenerator[T]:
        """Yield the values that `work` puts, and raise its error.

        The work waits until each value is taken. With `only_newest` it replaces that value instead.
        """
        queue: asyncio.Queue[tuple[T] | None] = asyncio.Queue()

        async def put(value: T) -> None:
            if only_newest and not queue.empty():
                queue.get_nowait()
            queue.put_nowait((value,))
            if not only_newest and not task.cancelling():
                await queue.join()

        async def run() -> Exception | None:
            try:
                await work(put)
            except Exception as error:  # noqa: BLE001 - raised below, for the reader
                return error
            return None

        task = self._group.create_task(run(), name="stream of a program")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(lambda _: queue.put_nowait(None))
        try:
            while (taken := await queue.get()) is not None:
                queue.task_done()
                yield taken[0]
        finally:
            task.cancel()
        if failure := RuntimeError(CLOSED) if task.cancelled() else task.result():
            raise failure

    def close(self) -> None:
        """Cancel the work of all iterators."""
        self.is_closed = True
        for task in self._tasks:
            task.cancel()


@asynccontextmanager
async def open_streams() -> AsyncIterator[Streams]:
    """Yield a home for iterators, and end them all with the block."""
    async with asyncio.TaskGroup() as group:
        streams = Streams(group)
        try:
            yield streams
        finally:
            streams.close()
