"""Ask the nodes which images they have. The store only says where an image was pushed."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from attrs import frozen

from meshswarm.errors import MeshswarmError
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.node_links import NodeLink
from meshswarm.mesh.requests import whole_of
from meshswarm.model.image import INVENTORY, Image, Inventory
from meshswarm.model.node import NodeState
from meshswarm.store.lookups.images import engine_nodes
from meshswarm.store.view import View

log = logging.getLogger(__name__)

ANSWER_S = 3.0
MAX_CALLS = 32
"""How many nodes are asked at once."""

Reach = Callable[[NodeId], Awaitable[NodeLink]]


@frozen
class Holders:
    """The answers of the nodes."""

    names: Mapping[str, list[str]]
    """The names of the nodes that have the whole image, by its digest."""
    is_complete: bool
    """False if a node that is ready gave no answer."""


async def find_holders(view: View, reach: Reach) -> Holders:
    """Ask each node that is up and has an engine about the images of the view."""
    nodes, turns = engine_nodes(view) if view.images else [], asyncio.Semaphore(MAX_CALLS)
    answers: dict[NodeId, set[str]] = {}

    async def ask(node_id: NodeId) -> None:
        try:
            async with turns, asyncio.timeout(ANSWER_S):
                reply = await (await reach(node_id)).call(INVENTORY, None, timeout_s=ANSWER_S)
            found = codec.decode(whole_of(reply), Inventory, lenient=True)
        except (TimeoutError, MeshswarmError) as error:
            log.debug("node=%s did not list its images: %r", node_id, error)
            return
        blobs, ids = set(found.blobs), set(found.image_ids)
        answers[node_id] = {
            image.digest for image in view.images.values() if _is_in(image, blobs, ids)
        }

    async with asyncio.TaskGroup() as group:
        for node in nodes:
            group.create_task(ask(node.id), name="image inventory")
    return Holders(
        names={
            digest: sorted(node.name for node in nodes if digest in answers.get(node.id, ()))
            for digest in view.images
        },
        is_complete=all(node.id in answers for node in nodes if node.state is NodeState.READY),
    )


def _is_in(image: Image, blobs: set[str], image_ids: set[str]) -> bool:
    is_cached = all(blob.digest in blobs for blob in image.manifest.blobs())
    return is_cached or not image_ids.isdisjoint(image.engine_ids)
