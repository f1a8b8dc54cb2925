"""Let a worker read a volume set of another node only while it is a standby of that set."""

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.errors import Denied
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.standby_messages import POLL, SEND, STATUS
from meshswarm.store.view import View


def _speaks_for_itself(view: View, call: NodeCall) -> None:
    """The owner checks that the named node is a standby, by the rows that it has saved."""
    if not isinstance(call.body, dict) or call.body.get("node_id") != call.peer.id:
        raise Denied(f"{call.peer.name} may only ask for its own copies")


METHODS = {
    POLL: NodeMethod(check_worker=_speaks_for_itself),
    SEND: NodeMethod(check_worker=_speaks_for_itself),
    STATUS: NodeMethod(need=Need(AccessRole.VIEW)),
}
