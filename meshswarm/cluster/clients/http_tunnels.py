"""Carry a client's HTTP connections over the mesh, to a manager that needs no open port for them.

A stream carries the manager's bytes, and calls carry the client's. A tunnel gives no rights: each
request in it has to log in, as the client that opened the tunnel.
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, suppress

from meshswarm.errors import Conflict, Invalid, NotFound, Unavailable
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request

OPEN, INPUT = "http.tunnel", "http.input"

PIECE_BYTES = 32 << 10

MAX_TUNNELS = 256
"""How many tunnels one client can have to one manager."""


class HttpTunnels:
    """A part of each manager."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.serve: Callable[[socket.socket, Peer], Awaitable[None]] | None = None
        """Takes over a socket, and speaks HTTP on it. The HTTP server sets this while it runs."""
        self._open: dict[NodeId, dict[str, socket.socket]] = {}
        endpoint.on_stream(OPEN, self._tunnel, {PeerRole.CLIENT})
        endpoint.on_call(INPUT, self._input, {PeerRole.CLIENT})

    async def _tunnel(self, request: Request) -> AsyncIterator[Chunk]:
        """Yield an empty chunk once the tunnel is open, then the bytes of the HTTP server."""
        name, own = _name_of(request), self._open.setdefault(request.peer.id, {})
        if (serve := self.serve) is None:
            raise Unavailable("this manager serves no HTTP: `[http] enabled` is false")
        if len(own) >= MAX_TUNNELS:
            raise Unavailable(f"{request.peer.name} has {MAX_TUNNELS} tunnels, the most allowed")
        if name in own:
            raise Conflict("a tunnel of this name is open already")
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        own[name] = ours
        loop = asyncio.get_running_loop()
        try:
            # The first connection loads the HTTP server, which can take longer than a client waits
            # for this answer. The socket holds the request meanwhile.
            with ExitStack() as unserved:
                unserved.enter_context(theirs)
                yield Chunk()
                unserved.pop_all()
            await serve(theirs, request.peer)
            with suppress(ConnectionResetError):  # the server closed with unread input
                while data := await loop.sock_recv(ours, PIECE_BYTES):
                    yield Chunk(None, (data,))
        finally:
            del own[name]
            loop.remove_reader(ours)
            loop.remove_writer(ours)
            ours.close()

    async def _input(self, request: Request) -> Reply:
        """Answer with the number of bytes that the server took. The caller sends the rest again."""
        ours = self._open.get(request.peer.id, {}).get(_name_of(request))
        if ours is not None:
            try:
                return Reply(ours.send(b"".join(request.payloads)))
            except BlockingIOError:
                return Reply(0)
            except ConnectionError:
                pass
        raise NotFound("the tunnel is closed")


def _name_of(request: Request) -> str:
    if not isinstance(request.body, str) or len(request.body) > 64:
        raise Invalid("a tunnel needs a name of 64 characters at most")
    return request.body
