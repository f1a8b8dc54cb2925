"""Find out who sends a request. Each handler that is not public begins with `caller_of`."""

from enum import Enum

from attrs import frozen
from starlette.requests import HTTPConnection

from meshswarm.errors import Denied
from meshswarm.mesh.peers import Peer
from meshswarm.model.access import AccessRole, Need, check_role
from meshswarm.model.credential import Credential, CredentialKind

LOOKING = Need(AccessRole.VIEW)


class NotLoggedIn(Denied):
    """The request does not show who sends it."""


class Way(Enum):
    """How a connection reaches the manager."""

    SOCKET = "socket"
    PLAIN = "plain"
    """TCP without TLS, on loopback."""
    TLS = "tls"
    TUNNEL = "tunnel"


@frozen
class Login:
    """The caller of a request, and its proof. On the Unix socket there is no credential."""

    caller: Peer
    credential: Credential | None = None


def caller_of(request: HTTPConnection, need: Need = LOOKING) -> Peer:
    """Return the client that sends the request, as `gate` has found it.

    The gate also ends the request when these rights end or change.

    :raises NotLoggedIn: if the request does not show that.
    :raises Denied: if the client lacks the needed role.
    """
    login: Login | None = request.state.login
    if login is None:
        raise NotLoggedIn("this address needs a login", hint="meshswarm help logins")
    check_role(login.caller.name, login.caller.access, need)
    return login.caller


def session_of(request: HTTPConnection) -> Credential | None:
    """Return the browser's session, which `POST /ui/logout` ends; None for other callers."""
    login: Login | None = request.state.login
    credential = login.credential if login else None
    return credential if credential and credential.kind is CredentialKind.SESSION else None
