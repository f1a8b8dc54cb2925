"""Define `NodeMethod`, and check a call against it."""

from collections.abc import Callable

from attrs import frozen

from meshswarm.errors import Denied
from meshswarm.ids import NodeId
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.access import Need, check_role
from meshswarm.store.view import View


@frozen(kw_only=True)
class NodeCall:
    """A call or stream that `peer` wants from the agent of `node_id`."""

    peer: Peer
    node_id: NodeId
    method: str
    body: object


Check = Callable[[View, NodeCall], None]
"""Raises `Denied` if the state does not allow the call."""


@frozen(kw_only=True)
class NodeMethod:
    """The callers that may use a method. Managers always may."""

    need: Need | None = None
    """The role that a client needs; None if clients may not use the method."""
    check_client: Check | None = None
    """A further check for clients, such as that of their stacks."""
    check_worker: Check | None = None
    """The check for workers; None if workers may not use the method."""
    is_by_stack: bool = False
    """Whether the manager sets `stacks` in the body, if the caller may read only some stacks."""
    needs_newest: bool = False
    """Whether the check protects data, so that a manager catches up with the leader first."""

    def check(self, view: View, call: NodeCall) -> None:
        """Raise `Denied` unless the call is allowed."""
        peer = call.peer
        if peer.role is PeerRole.CLIENT and self.need is not None:
            check_role(peer.name, peer.access, self.need)
            if self.check_client is not None:
                self.check_client(view, call)
        elif peer.role is PeerRole.WORKER and self.check_worker is not None:
            self.check_worker(view, call)
        elif peer.role is not PeerRole.MANAGER:
            raise Denied(f"`{call.method}` is not for the {peer.role.value} {peer.name}")
