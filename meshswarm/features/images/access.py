"""Say who may send images to a node, and who may read their layers. No client reads layers."""

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.errors import Denied
from meshswarm.features.images.leader import check_needs
from meshswarm.formats import codec
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.image import (
    DIGEST,
    EXPORT,
    FETCH,
    INVENTORY,
    KEEP,
    OFFER,
    PUT,
    READ,
    TIDY,
    ManifestRequest,
    Read,
    short,
)
from meshswarm.store.view import View

_PUSHING = Need(AccessRole.DEPLOY, "pushing images")


def _check_export(_: View, call: NodeCall) -> None:
    if call.peer.access.stacks and not DIGEST.fullmatch(str(call.body)):
        raise Denied(f"{call.peer.name} is limited to stacks, and may not take images from nodes")


def _check_read(view: View, call: NodeCall) -> None:
    read: Read = codec.structure(call.body, Read, lenient=True)
    check_needs(view, call.peer.id, read.image)
    image = view.images.get(read.image)
    # Only the agent that offered an image knows its blobs, so it checks them itself.
    if not read.is_offered and (image is None or read.blob not in image.manifest.blobs()):
        raise Denied(f"image {short(read.image)} has no layer {short(read.blob.digest)}")


def _check_offer(view: View, call: NodeCall) -> None:
    check_needs(
        view, call.peer.id, codec.structure(call.body, ManifestRequest, lenient=True).digest
    )


METHODS = {
    FETCH: NodeMethod(need=_PUSHING),
    PUT: NodeMethod(need=_PUSHING),
    EXPORT: NodeMethod(need=_PUSHING, check_client=_check_export),
    TIDY: NodeMethod(need=Need(AccessRole.ADMIN, "pruning nodes")),
    INVENTORY: NodeMethod(need=Need(AccessRole.VIEW)),
    KEEP: NodeMethod(),
    READ: NodeMethod(check_worker=_check_read),
    OFFER: NodeMethod(check_worker=_check_offer),
}
