"""Pass calls and streams on to the agent of a node: the manager's side of `mesh.node_links`."""

from collections.abc import AsyncIterator, Awaitable, Callable

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.errors import Invalid, NotFound, Unavailable
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.links import Link
from meshswarm.mesh.node_links import CALL, ON_AGENT, STREAM, WAY
from meshswarm.mesh.peers import EVERYONE, Lane, Peer
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.node import Node
from meshswarm.store.versions import WITH_TRANSFERS, is_earlier
from meshswarm.store.view import View

LONGEST_CALL_S = 3_600.0
"""The time after which a call ends even if its caller still waits."""


class NodeRelay:
    """Registers the methods on the endpoint.

    `link_to` returns the link to a node that has its session here, and `server_of` the manager
    that has the session of another node. `catch_up` waits until `view` has all that is committed.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        view: Callable[[], View],
        link_to: Callable[[NodeId], Link | None],
        server_of: Callable[[NodeId], Peer | None],
        catch_up: Callable[[], Awaitable[object]] | None = None,
    ) -> None:
        self.methods: dict[str, NodeMethod] = {}
        """The methods that are passed on, each with its allowed callers. Others are refused."""
        self._endpoint = endpoint
        self._view = view
        self._link_to = link_to
        self._server_of = server_of
        self._catch_up = catch_up
        endpoint.on_call(WAY, self._way, roles=EVERYONE)
        endpoint.on_call(CALL, self._call, roles=EVERYONE)
        endpoint.on_stream(STREAM, self._stream, roles=EVERYONE)

    async def _way(self, request: Request) -> Reply:
        node = await self._node(request.body)
        return Reply(self._endpoint.id if self._link_to(node.id) else self._server(node).id)

    async def _call(self, request: Request) -> Reply:
        link, method, body = await self._next_hop(request)
        return await link.call(Lane.BULK, method, body, request.payloads, timeout_s=LONGEST_CALL_S)

    async def _stream(self, request: Request) -> AsyncIterator[Chunk]:
        link, method, body = await self._next_hop(request)
        async with link.stream(Lane.BULK, method, body, request.payloads) as chunks:
            async for chunk in chunks:
                yield chunk

    async def _next_hop(self, request: Request) -> tuple[Link, str, object]:
        """Check the request, and return the link, method and body that carry it on."""
        match request.body:
            case {"node": node_id, "method": str() as method, "body": body, **rest}:
                node = await self._node(node_id)
            case _:
                raise Invalid("a request for an agent has a node, a method and a body")
        if method not in self.methods:
            raise NotFound(f"agents do not answer `{method:.100}`")
        call = NodeCall(peer=request.peer, node_id=node.id, method=method, body=body)
        self.methods[method].check(self._view(), call)
        if (link := self._link_to(node.id)) is not None:
            return link, ON_AGENT + method, body
        if "forwarded" in rest:
            raise _no_session(node)
        envelope = {"node": node.id, "method": method, "body": body, "forwarded": True}
        return self._endpoint.link(self._server(node)), request.method, envelope

    async def _node(self, node_id: object) -> Node:
        key = NodeId(node_id if isinstance(node_id, str) else "")
        if key not in self._view().nodes and self._catch_up is not None:
            await self._catch_up()  # a manager that has just started is still applying its log
        node = self._view().nodes.get(key)
        if node is None:
            raise NotFound(f"there is no node {node_id!r:.100}", hint="meshswarm node ls")
        _check_release(node, node.name)
        return node

    def _server(self, node: Node) -> Peer:
        server = self._server_of(node.id)
        if server is None or server.id == self._endpoint.id:
            raise _no_session(node)
        if (manager := self._view().nodes.get(server.id)) is not None:
            _check_release(manager, f"{manager.name}, which has the session of {node.name},")
        return server


def _check_release(node: Node, subject: str) -> None:
    if is_earlier(node, WITH_TRANSFERS):
        version = node.description.meshswarm_version
        raise Unavailable(f"{subject} still runs meshswarm {version}: upgrade it")


def _no_session(node: Node) -> Unavailable:
    return Unavailable(f"no manager has a session with node {node.name}", hint="meshswarm node ls")
