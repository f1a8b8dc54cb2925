"""Let everybody look for a project, and let those who may deploy its stack take it over."""

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.features.compose_projects.messages import HALT, LOOK, REMOVE, RESUME, Handover
from meshswarm.formats import codec
from meshswarm.model.access import AccessRole, Need
from meshswarm.store.command_access import Touched, check_stacks
from meshswarm.store.view import View


def _check_stack(view: View, call: NodeCall) -> None:
    name, peer = codec.structure(call.body, Handover).project, call.peer
    check_stacks([Touched("stack", name, name)], peer.name, peer.access, view)


_TAKING = NodeMethod(
    need=Need(AccessRole.DEPLOY, "taking over containers of Compose"), check_client=_check_stack
)

METHODS = {
    LOOK: NodeMethod(need=Need(AccessRole.VIEW)),
    **dict.fromkeys((HALT, RESUME, REMOVE), _TAKING),
}
