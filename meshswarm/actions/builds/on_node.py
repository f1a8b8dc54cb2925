"""Have a node build an image: send the context over the mesh, and show the node's output."""

import asyncio
import os
from collections.abc import Callable, Iterator
from typing import IO

from meshswarm.errors import Invalid, Unavailable, first_of
from meshswarm.formats import codec
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model.build import PUT, RUN, BuildRequest
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import RuntimeKind
from meshswarm.store.view import View

PIECE_BYTES = 256 << 10
PIECES_IN_FLIGHT = 4
PIECE_S = 120.0
"""How long a piece may take to reach the node's disk."""


def builder_named(view: View, text: str) -> Node:
    """Return the node that `--build-on` names, unless it cannot build."""
    node, hint = view.find_node(text, to_act=True), "choose another node from `meshswarm node ls`"
    if node.state is NodeState.DOWN:
        raise Unavailable(f"{node.name} cannot build: it is down", hint=hint)
    if RuntimeKind.DOCKER not in node.description.runtimes:
        why = "it is a witness" if node.is_witness else "no Docker engine answers there"
        raise Invalid(f"{node.name} cannot build: {why}", hint=hint)
    return node


async def run(
    link: NodeLink, request: BuildRequest, context: IO[bytes], show: Callable[[str], None]
) -> str:
    """Return the id of the image in the node's engine. Cancelling this cancels the build."""
    async with link.stream(RUN, codec.unstructure(request)) as chunks:
        async for chunk in chunks:
            match chunk.body:
                case {"upload": str(token)}:
                    await _send(link, token, context, request.context_bytes)
                case {"lines": [*lines]}:
                    for line in lines:
                        show(line)
                case {"image": str(image_id)}:
                    return image_id
    raise Unavailable("the node stopped before the build had ended")


async def _send(link: NodeLink, token: str, context: IO[bytes], size: int) -> None:
    async def send(offsets: Iterator[int]) -> None:
        for offset in offsets:
            piece = os.pread(context.fileno(), PIECE_BYTES, offset)
            await link.call(PUT, {"upload": token, "offset": offset}, [piece], timeout_s=PIECE_S)

    offsets = iter(range(0, size, PIECE_BYTES))
    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(PIECES_IN_FLIGHT):
                group.create_task(send(offsets), name="build context")
    except ExceptionGroup as errors:
        raise first_of(errors) from errors
