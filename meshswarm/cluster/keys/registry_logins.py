"""Open the cluster's logins for the nodes that need them.

*Invariant:* A worker gets a login only while it has a task with an image of that registry, a move
brings it such a task, or it fetches such an image for a client that may deploy. If no manager has
an engine, so does the worker that resolves a tag for a deploy. Clients get none.
"""

from collections.abc import AsyncIterator, Awaitable, Callable

from meshswarm.cluster.keys.secret_encryption import SecretEncryption
from meshswarm.errors import Denied, Invalid, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import NodeLink
from meshswarm.mesh.peers import NODES, Peer, PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.registry import (
    ASK_S,
    DIGEST,
    LOGIN,
    PREFETCH,
    RESOLVE,
    Prefetch,
    registries_of,
    registry_of,
    sealed_name,
)
from meshswarm.store.lookups.images import asking_nodes, pulls_from
from meshswarm.store.lookups.previews import with_previews
from meshswarm.store.view import View


class RegistryLogins:
    """Registers a manager's calls about registries. `read` returns an up-to-date view."""

    def __init__(
        self,
        endpoint: Endpoint,
        view: Callable[[], View],
        encryption: SecretEncryption,
        managers: Callable[[], tuple[Peer, ...]],
        read: Callable[[], Awaitable[View]] | None = None,
    ) -> None:
        self._endpoint = endpoint
        self._view = view
        self._read = read
        self._encryption = encryption
        self._managers = managers
        endpoint.on_call(LOGIN, self._give, roles=NODES)
        endpoint.on_call(RESOLVE, self._resolve, roles={PeerRole.CLIENT, PeerRole.MANAGER})
        endpoint.on_stream(PREFETCH, self._prefetch, roles={PeerRole.CLIENT, PeerRole.MANAGER})

    async def _give(self, request: Request) -> Reply:
        """Return the login for a registry, if there is one and the node pulls from there."""
        host, view = request.body, self._view()
        if not isinstance(host, str):
            raise Invalid("the request must name a registry")
        if self._read is not None and not pulls_from(view, request.peer.id, host):
            view = await self._read()  # the node hears of a move from the leader itself
        is_due = host in view.registry_logins and pulls_from(view, request.peer.id, host)
        return Reply(None, self._opened(view, host) if is_due else ())

    async def _resolve(self, request: Request) -> Reply:
        """Let a node ask a registry for the digest of a tag, with the login if it may have it."""
        match request.body:
            case {"node": str() as node, "image": str() as image}:
                node_id, host, view = NodeId(node), registry_of(image), self._view()
            case _:
                raise Invalid("the request must name a node and an image")
        managers = {peer.id: peer for peer in self._managers()}
        is_due = host in view.registry_logins and (
            node_id in managers
            or pulls_from(view, node_id, host)
            or not any(node.id in managers for node in asking_nodes(view))
        )
        login = self._opened(view, host) if is_due else ()
        return await self._link_to(node_id).call(DIGEST, image, login, timeout_s=2 * ASK_S)

    async def _prefetch(self, request: Request) -> AsyncIterator[Chunk]:
        """Let a node get an image for a deploy, with the login that a task there would get."""
        asked: Prefetch = codec.structure(request.body, Prefetch, lenient=True)
        peer, view = request.peer, self._view()
        if (stacks := with_previews(view, peer.access).stacks) and asked.stack not in stacks:
            raise Denied(f"{peer.name} may only change {', '.join(stacks)}, not {asked.stack:.80}")
        hosts = registries_of(asked.needed.spec, view.images)
        host = next((host for host in hosts if host in view.registry_logins), None)
        if stacks and host is not None and not self._may_lend(view, asked, host):
            raise Denied(f"that node gets the login for {host} only with a task that needs it")
        login = () if host is None else self._opened(view, host)
        async with self._link_to(asked.node_id).stream(PREFETCH, request.body, login) as chunks:
            async for chunk in chunks:
                yield chunk

    def _may_lend(self, view: View, asked: Prefetch, host: str) -> bool:
        """Return whether a limited client may have the login sent to this node."""
        is_manager = any(peer.id == asked.node_id for peer in self._managers())
        return is_manager or pulls_from(view, asked.node_id, host)

    def _link_to(self, node_id: NodeId) -> NodeLink:
        me = next((peer for peer in self._managers() if peer.id == self._endpoint.id), None)
        if me is None:
            raise Unavailable("this node is no longer a manager")
        return NodeLink(node_id, self._endpoint.link(me))

    def _opened(self, view: View, host: str) -> tuple[bytes]:
        row = view.registry_logins[host]
        return (self._encryption.unsealed(sealed_name(host), row.sealed, row.key_id),)
