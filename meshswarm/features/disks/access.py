"""Say who may list and remove what takes space on a node."""

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.errors import Denied
from meshswarm.formats import codec
from meshswarm.model.access import AccessRole, Need, check_role
from meshswarm.model.disk_use import (
    BUILD_CACHE_METHOD,
    LIST_METHOD,
    REMOVE_METHOD,
    ItemKind,
    RemoveRequest,
)
from meshswarm.store.command_access import Touched, check_stacks
from meshswarm.store.lookups.disks import Needs, held_on
from meshswarm.store.view import View


def _check_removal(view: View, call: NodeCall) -> None:
    """Refuse a removal that is not the client's to make, or whose item is needed by now."""
    request, peer = codec.structure(call.body, RemoveRequest), call.peer
    item = request.item
    if item.kind is ItemKind.VOLUME:
        check_stacks([Touched("volume", item.id)], peer.name, peer.access, view)
        # The agent verifies `is_own`.
        if not item.is_own and not held_on(view, call.node_id, item.id):
            raise Denied(f"the volume {item.id} does not belong to the cluster")
    else:
        check_role(peer.name, peer.access, Need(AccessRole.ADMIN, "pruning nodes"))
    Needs(view).check(call.node_id, item, force=request.force)


METHODS = {
    LIST_METHOD: NodeMethod(need=Need(AccessRole.VIEW)),
    BUILD_CACHE_METHOD: NodeMethod(need=Need(AccessRole.ADMIN, "pruning nodes")),
    REMOVE_METHOD: NodeMethod(
        need=Need(AccessRole.DEPLOY, "removing data from nodes"),
        check_client=_check_removal,
        needs_newest=True,
    ),
}
