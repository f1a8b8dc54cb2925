"""Find out who sends a request, and refuse those that a foreign web page makes a browser send.

Each handler that is not public begins with `caller_of`.
"""

import re
from collections.abc import Collection
from enum import Enum

from attrs import frozen
from starlette.requests import HTTPConnection

from meshswarm.errors import Denied
from meshswarm.mesh.peers import Peer
from meshswarm.model.access import AccessRole, Need, check_role
from meshswarm.model.credential import Credential, CredentialKind
from meshswarm.model.network import is_loopback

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
    ENTRY = "entry"
    """From the internet, through the entry and its node's tunnel."""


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


# --- requests from foreign web pages --------------------------------------------------------------

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})

_HOST = re.compile(r"(?:\[([0-9a-f:.]+)\]|([a-z0-9_.-]+))(?::([0-9]{1,5}))?")


def host_and_port(request: HTTPConnection) -> tuple[str, str]:
    """Return the two parts of the Host header. They are empty if missing or malformed."""
    found = _HOST.fullmatch(request.headers.get("host", "").lower())
    return (found[1] or found[2], found[3] or "") if found else ("", "")


def check_host(request: HTTPConnection, names: Collection[str]) -> None:
    """Raise `Denied` if a foreign name may have been pointed at our address (DNS rebinding).

    With TLS, the certificate rules that out. On the Unix socket, programs send any name, and
    browsers come only through a forwarded port.
    """
    way, (host, _) = request.state.way, host_and_port(request)
    is_browser = request.headers.get("user-agent", "").startswith("Mozilla/")
    if way is Way.TLS or (way is Way.SOCKET and not is_browser):
        return
    if not is_loopback(host) and host not in names:
        raise Denied(
            "without TLS, this server answers only requests for localhost and loopback addresses",
            hint="behind a proxy, add its name to `names` in `[http]`",
        )


def check_origin(request: HTTPConnection, *, has_session: bool) -> None:
    """Raise `Denied` if another site's page tries to change something or to open a WebSocket.

    Browsers send an Origin with all such requests. Other programs send none, and have no session.
    """
    headers = request.headers
    if request.scope.get("method") in SAFE_METHODS and "upgrade" not in headers:
        return
    origin = headers.get("origin")
    if origin is None and not has_session:
        return
    # A proxy that ends TLS passes requests on as plain HTTP.
    schemes = ("https",) if request.state.way is Way.TLS else ("http", "https")
    if origin not in [f"{scheme}://{headers.get('host', '').lower()}" for scheme in schemes]:
        raise Denied(
            "the request comes from a page of another site: its Origin differs from its Host",
            hint="a program logs in with a token instead: `meshswarm client token NAME`",
        )
