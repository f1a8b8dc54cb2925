"""The client's end of a pipe to a task: read its output as a stream, and write its input.

Input is sent in pieces. Each piece is sent once the other end has space for it, so no data piles up
on the way, however slowly the command reads.
"""

from collections.abc import AsyncIterator
from typing import Literal

from attrs import frozen

from meshswarm.errors import Unavailable
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import Chunk
from meshswarm.model.pipe import PIECE_BYTES, WindowSize

INPUT_TIMEOUT_S = 15.0
"""The timeout for one piece of input.

The other end answers sooner, even if the command does not read.
"""


@frozen
class Output:
    """Some bytes of output."""

    stream: Literal["stdout", "stderr"]
    data: bytes


class RemotePipe:
    """An open pipe, made by `Client.pipe`."""

    def __init__(self, link: Link, name: str, chunks: AsyncIterator[Chunk]) -> None:
        self._link = link
        self._name = name
        self._chunks = chunks
        self.exit_code: int | None = None
        """The exit code of the command. It is set once `read` has returned None."""

    async def read(self) -> Output | None:
        """Return the next output, or None at the end.

        Raises `Unavailable` if the connection broke.
        """
        async for chunk in self._chunks:
            match chunk.body, chunk.payloads:
                case "stdout", [data]:
                    return Output("stdout", data)
                case "stderr", [data]:
                    return Output("stderr", data)
                case {"exit": int() as code}, _:
                    self.exit_code = code
                    return None
        raise Unavailable("the pipe ended without an exit code: its node or agent went away")

    async def write(self, data: bytes) -> None:
        """Send input, and return when the other end has accepted all of it."""
        for at in range(0, len(data), PIECE_BYTES):
            while not await self._put(data[at : at + PIECE_BYTES]):
                pass

    async def end_input(self) -> None:
        """Tell the other end that there is no more input."""
        while not await self._put(b"", is_last=True):
            pass

    async def resize(self, window: WindowSize) -> None:
        """Tell the other end the new size of our terminal."""
        await self._put(b"", window=window)

    async def _put(
        self, data: bytes, *, is_last: bool = False, window: WindowSize | None = None
    ) -> bool:
        size = None if window is None else [window.rows, window.columns]
        reply = await self._link.call(
            Lane.BULK,
            "pipe.input",
            [self._name, is_last, size],
            (data,),
            timeout_s=INPUT_TIMEOUT_S,
        )
        return reply.body is not False
