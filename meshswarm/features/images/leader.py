"""Tell agents where to get an image, and which images to keep. All of it follows from the view."""

from collections.abc import Callable, Sequence
from itertools import chain

from meshswarm.errors import Denied, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import NODES, PeerRole
from meshswarm.mesh.requests import Reply, Request, in_parts
from meshswarm.model.image import DUTIES, FIND, Duties, Image, ImageSource, Location, short
from meshswarm.model.node import Node, NodeRole
from meshswarm.model.service import RuntimeKind
from meshswarm.store.lookups.images import (
    KEEPERS,
    NEEDED_KEEPERS,
    engine_nodes,
    irreplaceable,
    pinned_digests,
)
from meshswarm.store.lookups.volume_transfers import specs_moving_to
from meshswarm.store.view import View

MAX_UPSTREAM = 3
MAX_OTHERS = 12
"""How many nodes are asked for a layer: before the asking node in the chain, and elsewhere."""


def serve_image_directory(endpoint: Endpoint, view: Callable[[], View]) -> None:
    """Register the methods on a manager's endpoint."""

    async def find(request: Request) -> Reply:
        digest: str = codec.structure(request.body, str)
        if request.peer.role is PeerRole.WORKER:
            check_needs(view(), request.peer.id, digest)
        return Reply(None, in_parts(codec.encode(location_of(view(), request.peer.id, digest))))

    async def duties(request: Request) -> Reply:
        held: list[str] = codec.structure(request.body, list[str])
        return Reply(None, in_parts(codec.encode(duties_of(view(), request.peer.id, held))))

    endpoint.on_call(FIND, find, roles=NODES)
    endpoint.on_call(DUTIES, duties, roles=NODES)


def check_needs(view: View, node_id: NodeId, digest: str) -> None:
    """Raise `Denied` unless the image was pushed to the node, or the node keeps or runs it.

    The target of a move counts as running the images of the tasks that move.
    """
    image = view.images.get(digest)
    if image and node_id in image.nodes:
        return
    if image and _keeps(view, node_id, image, _able(view), _needed(view)):
        return
    if any(digest in spec.digests for spec in specs_moving_to(view, node_id)):
        return
    tasks = (view.tasks[task_id] for task_id in view.tasks_by_node.get(node_id, ()))
    if not any(digest in view.spec_of(task).task.digests for task in tasks):
        raise Denied(f"no task of this node runs the image {short(digest)}")


def location_of(view: View, node_id: NodeId, digest: str) -> Location:
    """Return where a node gets an image.

    All nodes see the same chain: the targets of the push, then the nodes with tasks of the image.
    """
    able, image, running = _able(view), view.images.get(digest), _running(view, digest)
    order = [candidate for candidate in able if candidate in running]
    keepers, upstream = [], []
    if image is None:
        # A copy cannot be checked against a registry's digest, so not every worker is asked.
        order += [other for other, node in able.items() if node.role is NodeRole.MANAGER]
    else:
        keepers = _keepers(image, able, _needed(view))
        # Further keepers come last, so that a deploy does not reorder a chain that is at work.
        linked = (*keepers[:KEEPERS], *image.nodes, *order, *keepers)
        order = [candidate for candidate in dict.fromkeys(linked) if candidate in able]
        if node_id in order:
            upstream = order[: order.index(node_id)][::-1][:MAX_UPSTREAM]
        order = [*keepers, *order, *able]
    others = [other for other in dict.fromkeys(order) if other != node_id and other not in upstream]
    return Location(
        index=view.index,
        image=image,
        upstream=tuple(ImageSource(other, able[other].name) for other in upstream),
        others=tuple(ImageSource(other, able[other].name) for other in others[:MAX_OTHERS]),
        is_keeper=node_id in keepers,
    )


def duties_of(view: View, node_id: NodeId, held: Sequence[str]) -> Duties:
    """Return what a node keeps. `held` are the digests of the images that it gave its engine."""
    if node_id not in view.nodes:
        raise Unavailable("this manager does not know the node yet")
    if not view.images and not held:
        return Duties(index=view.index)
    able, pinned, needed = _able(view), pinned_digests(view), _needed(view)
    kept = {
        image.digest: tuple(blob.digest for blob in (image.manifest.config, *image.manifest.layers))
        for image in view.images.values()
        if _keeps(view, node_id, image, able, needed)
    }
    spare = kept.keys() - needed
    if view.nodes[node_id].role is NodeRole.MANAGER:
        # While its engine is away, a manager fetches nothing, but keeps what it has.
        spare |= needed - kept.keys()
    return Duties(
        index=view.index,
        obsolete=tuple(key for key in held if key not in view.images and key not in pinned),
        pinned={digest: blobs for digest, blobs in kept.items() if digest in needed},
        unpinned=tuple(
            {blob.digest for digest in spare for blob in view.images[digest].manifest.blobs()}
        ),
    )


def needed_by_keeper(view: View) -> dict[NodeId, set[str]]:
    """Return the digests of the irreplaceable images that each node must keep."""
    able, needed = _able(view), _needed(view)
    kept: dict[NodeId, set[str]] = {}
    for digest in needed:
        for node_id in _keepers(view.images[digest], able, needed):
            kept.setdefault(node_id, set()).add(digest)
    return kept


def _needed(view: View) -> set[str]:
    return {image.digest for image in irreplaceable(view)}


def _able(view: View) -> dict[NodeId, Node]:
    return {node.id: node for node in engine_nodes(view)}


def _keeps(
    view: View, node_id: NodeId, image: Image, able: dict[NodeId, Node], needed: set[str]
) -> bool:
    """Return whether the node that asks is a keeper of the image.

    A node that just came back still counts as down, and must not drop its blobs for that. Neither
    must a target of the push whose engine is away. Other nodes without an engine keep nothing.
    """
    node = view.nodes.get(node_id)
    if node and (RuntimeKind.DOCKER in node.description.runtimes or node_id in image.nodes):
        able = able | {node_id: node}
    return node_id in _keepers(image, able, needed)


def _keepers(image: Image, able: dict[NodeId, Node], needed: set[str]) -> list[NodeId]:
    """Return the first nodes of the push; for a needed image also managers and further nodes."""
    if image.is_discarded:
        return []
    substitutes = (node_id for node_id, node in able.items() if not node.description.low_disk)
    candidates = [
        node_id for node_id in dict.fromkeys(chain(image.nodes, substitutes)) if node_id in able
    ]
    keepers = candidates[:KEEPERS]
    if image.digest not in needed:
        return keepers
    managers = (node_id for node_id, node in able.items() if node.role is NodeRole.MANAGER)
    keepers = list(dict.fromkeys((*keepers, *managers)))
    # A manager with a low disk keeps what it has, but cannot fetch the rest. So it does not count.
    lacking = NEEDED_KEEPERS - sum(node_id in candidates for node_id in keepers)
    return (
        keepers + [node_id for node_id in candidates if node_id not in keepers][: max(0, lacking)]
    )


def _running(view: View, digest: str) -> set[NodeId | None]:
    """Return the nodes with tasks of the image, also ended ones."""
    nodes: set[NodeId | None] = set()
    for service_id, revisions in view.revisions.items():
        if numbers := {at for at, revision in revisions.items() if digest in revision.task.digests}:
            tasks = (view.tasks[task_id] for task_id in view.tasks_by_service.get(service_id, ()))
            nodes.update(task.node_id for task in tasks if task.revision in numbers)
    return nodes
