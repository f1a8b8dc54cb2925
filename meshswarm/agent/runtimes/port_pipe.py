"""Open pipes to TCP ports of tasks, for `port-forward`."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress

from meshswarm.agent.runtimes.interface import Piece, RuntimeFailure
from meshswarm.model.pipe import PIECE_BYTES, WindowSize
from meshswarm.model.task import Reason

CONNECT_S = 2.0
"""How long each address may take to accept the connection."""


def connect(addresses: Sequence[tuple[str, int]]) -> socket.socket:
    """Return a connection to the first address that accepts it, or raise the first `OSError`."""
    errors = []
    for address in addresses:
        try:
            return socket.create_connection(address, CONNECT_S)
        except OSError as error:
            errors.append(error)
    raise errors[0]


@asynccontextmanager
async def opened(port: int, dial: Callable[[], socket.socket]) -> AsyncIterator[PortPipe]:
    """Open a pipe over the connection that `dial` makes in a thread."""
    try:
        reader, writer = await asyncio.open_connection(sock=await asyncio.to_thread(dial))
    except OSError as error:
        message = f"port {port} of the task accepts no connection: {error.strerror or error}"
        raise RuntimeFailure(Reason.NETWORK_FAILED, message) from error
    try:
        yield PortPipe(reader, writer)
    finally:
        writer.transport.abort()


class PortPipe:
    """A pipe over a TCP connection. It ends when the task has sent its last byte."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._takes_input = True
        self._code = 0

    async def read(self) -> Piece | None:
        """Return the next bytes from the task."""
        try:
            data = await self._reader.read(PIECE_BYTES)
        except OSError:
            self._code = 1
            return None
        return Piece("stdout", data) if data else None

    async def writable(self) -> None:
        """Wait until the task has read enough input."""
        with suppress(OSError):  # `read` reports a broken connection
            await self._writer.drain()

    def put(self, data: bytes) -> None:
        """Send bytes to the task. Empty data closes this direction alone."""
        if not self._takes_input or self._writer.is_closing():
            return
        self._takes_input = bool(data)
        with suppress(OSError):  # `read` reports a broken connection
            self._writer.write(data) if data else self._writer.write_eof()

    async def resize(self, window: WindowSize) -> None:
        """Do nothing, since a connection has no terminal."""

    async def end(self) -> int:
        """Return 1 if the connection broke, or else 0."""
        return self._code
