"""Give an agent an order about the repository, and wait for its result."""

from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.mesh.node_links import NodeLink
from meshswarm.mesh.requests import in_parts, whole_of


async def ordered(link: NodeLink, method: str, order: object) -> bytes:
    """Return the encoded result. The agent stops working if the caller is cancelled or dies."""
    async with link.stream(method, None, in_parts(codec.encode(order))) as chunks:
        async for chunk in chunks:
            return whole_of(chunk)
    raise Unavailable("the node stopped without a result")
