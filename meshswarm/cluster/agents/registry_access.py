"""Say who may let a node's engine talk to a registry."""

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.errors import Denied
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.registry import CHECK, COPIES, DIGEST, PREFETCH
from meshswarm.store.view import View


def _check_unlimited(view: View, call: NodeCall) -> None:
    if stacks := call.peer.access.stacks:
        raise Denied(
            f"a login is for all stacks, and {call.peer.name} may only change {', '.join(stacks)}",
            hint="let an admin of the cluster run `meshswarm registry login`",
        )


METHODS = {
    COPIES: NodeMethod(need=Need(AccessRole.VIEW)),
    DIGEST: NodeMethod(),
    PREFETCH: NodeMethod(),
    CHECK: NodeMethod(
        need=Need(AccessRole.DEPLOY, "logging in to a registry"), check_client=_check_unlimited
    ),
}
