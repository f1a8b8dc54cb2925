"""Refuse requests that a foreign web page makes a browser send."""

import re
from collections.abc import Collection

from starlette.requests import HTTPConnection

from meshswarm.api.access import Way
from meshswarm.errors import Denied
from meshswarm.model.addresses import is_loopback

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
