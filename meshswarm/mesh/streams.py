"""Control the flow of a stream: the reader grants credit, and each chunk that is sent spends
one."""

import asyncio
from collections import deque
from collections.abc import Callable

from meshswarm.errors import MeshswarmError
from meshswarm.mesh.requests import Chunk


class ChunkReader:
    """Iterates over the chunks of a stream. `grant` lets the writer send that many more."""

    def __init__(self, window: int, grant: Callable[[int], None]) -> None:
        self._window = window
        self._grant = grant
        self._chunks: deque[Chunk] = deque()
        self._unreported = 0
        self._has_ended = False
        self._error: MeshswarmError | None = None
        self._news = asyncio.Event()

    def push(self, chunk: Chunk) -> bool:
        """Take a chunk that arrived; return False if the writer had no credit for it."""
        if len(self._chunks) + self._unreported >= self._window:
            return False
        self._chunks.append(chunk)
        self._news.set()
        return True

    def finish(self, error: MeshswarmError | None = None) -> None:
        """Note that no more chunks will come. The remaining ones are still returned, then `error`
        is raised."""
        self._has_ended = True
        self._error = error
        self._news.set()

    def __aiter__(self) -> ChunkReader:
        """Return the reader itself, since a stream is read only once."""
        return self

    async def __anext__(self) -> Chunk:
        """Return the next chunk.

        :raises StopAsyncIteration: after the last chunk.
        :raises MeshswarmError: the peer's typed error, or `Unavailable` if the stream broke.
        """
        while not self._chunks:
            if self._error is not None:
                raise self._error
            if self._has_ended:
                raise StopAsyncIteration
            self._news.clear()
            await self._news.wait()
        chunk = self._chunks.popleft()
        self._report_one()
        return chunk

    def _report_one(self) -> None:
        self._unreported += 1
        if not self._has_ended and 2 * self._unreported >= self._window:
            granted, self._unreported = self._unreported, 0
            self._grant(granted)


class Credit:
    """How many chunks the writer may still send."""

    def __init__(self) -> None:
        self._left = 0
        self._news = asyncio.Event()

    def grant(self, chunks: int) -> None:
        """Let the writer send that many more chunks."""
        self._left += chunks
        self._news.set()

    async def spend(self) -> None:
        """Wait until a chunk may be sent, and count it."""
        while self._left == 0:
            self._news.clear()
            await self._news.wait()
        self._left -= 1
