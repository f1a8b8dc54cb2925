"""Give the HTTP handlers what they share: their manager, limits on requests, and error answers.

Errors are answered as in Docker's API: `{"message": ...}`.
"""

import os
from http import HTTPStatus

from starlette.requests import HTTPConnection, Request
from starlette.responses import JSONResponse, Response

from meshswarm.api.access import NotLoggedIn
from meshswarm.client import Client
from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.errors import Conflict, Denied, Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.ids import ClientId, digest_id
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.settings import Settings
from meshswarm.store.view import View

MAX_BODY_BYTES = 4 << 20
"""The largest body of a request, unless its handler names another limit."""


class TooLarge(Invalid):
    """The body of the request is beyond its limit."""


class Unsupported(Invalid):
    """The request asks for a change that is never made."""


class Unclassified(Invalid):
    """The request is wrong in a way for which Docker has no status of its own, and answers 500."""


STATUSES = (
    (Unclassified, HTTPStatus.INTERNAL_SERVER_ERROR),
    (Unsupported, HTTPStatus.NOT_IMPLEMENTED),
    (TooLarge, 413),
    (Invalid, HTTPStatus.BAD_REQUEST),
    (NotLoggedIn, HTTPStatus.UNAUTHORIZED),
    (Denied, HTTPStatus.FORBIDDEN),
    (NotFound, HTTPStatus.NOT_FOUND),
    (Conflict, HTTPStatus.CONFLICT),
    (Unavailable, HTTPStatus.SERVICE_UNAVAILABLE),
)
"""The status for each kind of error. The first row that fits counts."""


def backend_of(request: HTTPConnection) -> Backend:
    """Return the manager that serves the request."""
    backend: Backend = request.app.state.backend
    return backend


async def body_of(request: Request, most_bytes: int = MAX_BODY_BYTES) -> bytes:
    """Return the request's body. Raises `TooLarge` without reading more than the limit."""
    body = bytearray()
    async for piece in request.stream():
        body += piece
        if len(body) > most_bytes:
            raise TooLarge(f"the body of this request may have {most_bytes:,} bytes at most")
    return bytes(body)


def status_of(error: MeshswarmError) -> int:
    """Return the HTTP status that says who must act."""
    fitting = (status for kind, status in STATUSES if isinstance(error, kind))
    return next(fitting, HTTPStatus.INTERNAL_SERVER_ERROR)


def refusal(error: MeshswarmError) -> Response:
    """Return the error with its details, place and hint in one message."""
    parts = (error.message, *error.details, error.where and f"at {error.where}", error.hint)
    return JSONResponse({"message": "; ".join(filter(None, parts))}, status_of(error))


# --- the manager behind the handlers --------------------------------------------------------------

LOCAL_ADMIN = Peer(name="(socket)", role=PeerRole.CLIENT, public_key=b"0" * 40)
"""The caller on the Unix socket. No client can have this name, and its key opens no connection."""


class Backend:
    """One manager as the HTTP handlers see it."""

    def __init__(self, settings: Settings, manager: ManagerNode, endpoint: Endpoint) -> None:
        self.settings = settings
        self.manager = manager
        self.endpoint = endpoint
        self.feed = manager.driver.feed
        """Wakes watchers of the state. Long work awaits `feed.turns.next()` every few ms."""
        self._clients: dict[Peer, Client] = {}

    @property
    def view(self) -> View:
        """The newest state of this manager, which may be behind that of the leader."""
        return self.feed.view

    @property
    def is_leader(self) -> bool:
        """Whether this manager leads."""
        core = self.manager.driver.core
        return core.leader == core.id

    async def read(self) -> View:
        """Return a state with all acknowledged changes. Raises `Unavailable` without a quorum."""
        return await self.manager.proposals.read()

    async def newest(self) -> View:
        """Return the state of `read`, or this manager's own if it cannot catch up."""
        if self.manager.driver.fitness.is_stuck:
            return self.view
        try:
            return await self.read()
        except Unavailable:
            return self.view

    def client_of(self, caller: Peer) -> Client:
        """Return a client with the caller's rights. The log shows its changes under that name."""
        if caller not in self._clients:
            me = self.settings.me
            own = Peer(
                name=me.name,
                role=PeerRole.MANAGER,
                public_key=me.public_key,
                address=me.address or None,
            )
            client_id = ClientId(digest_id("client", caller.public_key, os.urandom(16)))
            link = self.endpoint.link_for(caller, own)
            self._clients[caller] = Client([link], client_id, self.endpoint.start)
        return self._clients[caller]

    def forget(self, caller: Peer) -> None:
        """End the open calls and streams of a caller whose rights have ended or changed."""
        client = self._clients.pop(caller, None)
        for link in client.links if client else ():
            link.close()

    def close(self) -> None:
        """End the calls and streams of all callers."""
        for caller in list(self._clients):
            self.forget(caller)
