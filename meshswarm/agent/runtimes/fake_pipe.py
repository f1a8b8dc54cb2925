"""Imitate pipes for the fake runtime, with memory at the other end."""

import asyncio
from collections import deque

from meshswarm.agent.runtimes.interface import Piece
from meshswarm.model.pipe import PipeKind, PipeRequest, WindowSize


class FakePipe:
    """A pipe with memory at its other end."""

    def __init__(self, request: PipeRequest, files: dict[str, bytes]) -> None:
        self.request = request
        self.windows: list[WindowSize] = []
        """The window sizes that the pipe was given."""
        self._files = files
        self._waiting: deque[bytes] = deque()
        self._news = asyncio.Event()
        match request.kind:
            case PipeKind.STAT:
                self._give(b"file" if request.path in files else b"", b"")
            case PipeKind.READ:
                self._give(files.get(request.path, b""), b"")
            case PipeKind.WRITE:
                files[request.path] = b""
            case PipeKind.RUN | PipeKind.ONE_OFF if not request.has_input:
                self._give(b"")

    async def read(self) -> Piece | None:
        """Return the data that was put or stored."""
        while not self._waiting:
            self._news.clear()
            await self._news.wait()
        data = self._waiting.popleft()
        return Piece("stdout", data) if data else None

    async def writable(self) -> None:
        """Return at once, since the pipe is never full."""

    def put(self, data: bytes) -> None:
        """Store the data, or return it to the reader."""
        if self.request.kind is PipeKind.WRITE:
            self._files[self.request.path] += data
        if not self.request.path or not data:
            self._give(data)

    async def resize(self, window: WindowSize) -> None:
        """Note the size."""
        self.windows.append(window)

    async def end(self) -> int:
        """Return 0, or 1 if there was nothing to read."""
        return int(self.request.kind is PipeKind.READ and self.request.path not in self._files)

    def _give(self, *pieces: bytes) -> None:
        """Let these pieces be read. An empty piece is the end."""
        self._waiting.extend(pieces)
        self._news.set()
