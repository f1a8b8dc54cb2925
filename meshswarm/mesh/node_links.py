"""Call the agent of any node, from a client or from another agent.

Workers only dial out, so the manager that has a node's session passes the messages on. A manager's
own agent is reached without a further hop. `node.leader_features` says who may call what.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, suppress

from attrs import frozen

from meshswarm.errors import Unavailable
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane, PeerRole
from meshswarm.mesh.requests import CallHandler, Chunk, Reply, StreamHandler

WAY, CALL, STREAM = "node.way", "node.call", "node.stream"

ON_AGENT = "agent."
"""On agents, the names of the methods begin with this prefix."""

WAY_TIMEOUT_S = 5.0
"""How long a manager may take to say which manager has a node's session."""

SHORTCUT_TIMEOUT_S = 1.0
"""How long to wait for a connection to that manager. Without one, the way has one more hop."""


@frozen
class NodeLink:
    """The way to a node's agent, on the bulk lane. After `Unavailable`, `reach` the node again."""

    node_id: NodeId
    manager: Link

    async def call(
        self, method: str, body: object = None, payloads: Sequence[bytes] = (), *, timeout_s: float
    ) -> Reply:
        """Return the agent's answer. Raises as `Link.call` does."""
        envelope = {"node": self.node_id, "method": method, "body": body}
        return await self.manager.call(Lane.BULK, CALL, envelope, payloads, timeout_s=timeout_s)

    def stream(
        self, method: str, body: object = None, payloads: Sequence[bytes] = ()
    ) -> AbstractAsyncContextManager[AsyncIterator[Chunk]]:
        """Return the chunks that the agent's handler yields, as `Link.stream` does."""
        envelope = {"node": self.node_id, "method": method, "body": body}
        return self.manager.stream(Lane.BULK, STREAM, envelope, payloads)


async def reach(managers: Sequence[Link], node_id: NodeId) -> NodeLink:
    """Return the shortest way to a node. Each manager is asked once at most.

    :raises Unavailable: if no manager has a session with the node, or one must be upgraded first.
    :raises NotFound: if the cluster has no such node.
    """
    failure = ""
    for link in sorted(managers, key=lambda manager: not manager.is_up):
        try:
            reply = await link.call(Lane.CONTROL, WAY, node_id, timeout_s=WAY_TIMEOUT_S)
        except Unavailable as error:
            failure = error.message
            continue
        server = next((manager for manager in managers if manager.peer.id == reply.body), link)
        with suppress(Unavailable):
            await server.ready(SHORTCUT_TIMEOUT_S)
            return NodeLink(node_id, server)
        # A manager's own agent asks that manager first, which has no better way than itself.
        return NodeLink(
            node_id, next((manager for manager in reversed(managers) if manager.is_up), link)
        )
    raise Unavailable(failure or "no manager is known", hint="meshswarm node ls")


def serve_call(endpoint: Endpoint, method: str, handler: CallHandler) -> None:
    """Let an agent's `handler` answer `NodeLink.call`. A manager has checked the caller."""
    endpoint.on_call(ON_AGENT + method, handler, roles={PeerRole.MANAGER})


def serve_stream(endpoint: Endpoint, method: str, handler: StreamHandler) -> None:
    """Let an agent's `handler` serve `NodeLink.stream`. A manager has checked the caller."""
    endpoint.on_stream(ON_AGENT + method, handler, roles={PeerRole.MANAGER})
