"""Give an agent an order about the repository or a copy, and take its result."""

from collections.abc import AsyncGenerator

from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.mesh.node_links import NodeLink
from meshswarm.mesh.requests import in_parts, whole_of
from meshswarm.model.backup import Restore
from meshswarm.model.backup_messages import ReadOrder


async def ordered(link: NodeLink, method: str, order: object) -> bytes:
    """Return the encoded result. The agent stops working if the caller is cancelled or dies."""
    async with link.stream(method, None, in_parts(codec.encode(order))) as chunks:
        async for chunk in chunks:
            return whole_of(chunk)
    raise Unavailable("the node stopped without a result")


async def archive_from(
    link: NodeLink, method: str, row: Restore, name: str
) -> AsyncGenerator[bytes]:
    """Yield the tar archive of one part of a restore. Raises `Unavailable` if it is cut off."""
    length, announced = 0, None
    async with link.stream(method, codec.unstructure(ReadOrder(restore=row, name=name))) as chunks:
        async for chunk in chunks:
            if (announced := chunk.body) is None:
                length += len(piece := whole_of(chunk))
                yield piece
    if announced != length:
        raise Unavailable(f"the node has not sent all of {name}", hint="try again")
