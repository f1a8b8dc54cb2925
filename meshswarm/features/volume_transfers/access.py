"""Let a worker read a volume of another node only while that volume is moved to it."""

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.errors import Denied
from meshswarm.model.volume_transfer import DESCRIBE, SEND, WORK
from meshswarm.store.lookups.volume_transfers import transfer_using
from meshswarm.store.view import View


def _is_target(view: View, call: NodeCall) -> None:
    row = transfer_using(view, call.node_id, call.body) if isinstance(call.body, str) else None
    if not (row and row.phase.is_open and (row.source, row.target) == (call.node_id, call.peer.id)):
        raise Denied(f"that volume is not being moved to {call.peer.name}")


METHODS = {
    WORK: NodeMethod(),
    DESCRIBE: NodeMethod(check_worker=_is_target),
    SEND: NodeMethod(check_worker=_is_target),
}
