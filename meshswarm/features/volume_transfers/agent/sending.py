"""Send a volume to the target of its move, and check there that all of it has arrived."""

import asyncio
import zlib
from collections.abc import AsyncIterator, Callable, Mapping

from attrs import frozen

from meshswarm.agent.volumes.data import VolumeData
from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call, serve_stream
from meshswarm.mesh.requests import Chunk, Reply, Request, whole_of
from meshswarm.model.volume_transfer import DESCRIBE, SEND

SILENCE_S = 120.0
"""How long the target waits for the next piece."""


@frozen(kw_only=True)
class Description:
    """A volume on the source."""

    labels: Mapping[str, str]
    size_bytes: int | None
    """None if only the engine can reach the volume's folder."""


def serve_volumes(endpoint: Endpoint, data: VolumeData) -> None:
    """Answer the targets of moves."""

    async def describe(request: Request) -> Reply:
        name = str(request.body)
        await data.check_plain(name)
        await data.check_unused(name, may_run=True)
        found = Description(labels=await data.labels(name) or {}, size_bytes=await data.size(name))
        return Reply(codec.unstructure(found))

    serve_call(endpoint, DESCRIBE, describe)
    serve_stream(endpoint, SEND, lambda request: sent(data, str(request.body)))


async def sent(data: VolumeData, name: str) -> AsyncIterator[Chunk]:
    """Yield the volume's archive, then its length and checksum if nobody has used it meanwhile.

    The mesh authenticates each message, so the checksum only has to find lost or mixed-up pieces.
    """
    await data.check_unused(name)
    length = checksum = 0
    async with data.reading(name, is_still=True) as pieces:
        async for piece in pieces:
            length, checksum = length + len(piece), zlib.crc32(piece, checksum)
            yield Chunk(None, (piece,))
    await data.check_unused(name)
    yield Chunk({"length": length, "crc32": checksum})


async def verified(
    chunks: AsyncIterator[Chunk], count: Callable[[int], None]
) -> AsyncIterator[bytes]:
    """Yield the pieces that `sent` has sent, and raise `Unavailable` unless they are all."""
    length = checksum = 0
    while (chunk := await _next(chunks)).payloads:
        piece = whole_of(chunk)
        length, checksum = length + len(piece), zlib.crc32(piece, checksum)
        count(len(piece))
        yield piece
    if chunk.body != {"length": length, "crc32": checksum}:
        raise Unavailable("the data that arrived differs from the data that was sent")


async def _next(chunks: AsyncIterator[Chunk]) -> Chunk:
    try:
        async with asyncio.timeout(SILENCE_S):
            return await anext(chunks, Chunk())
    except TimeoutError:
        raise Unavailable(f"no data arrived for {SILENCE_S:g} s") from None
