"""Let a request from the entry pass only to the login, or with the session of a passkey."""

import time
from collections import Counter
from collections.abc import Sequence
from ipaddress import IPv6Address, ip_address, ip_network

from starlette.requests import HTTPConnection
from starlette.responses import Response
from starlette.types import ASGIApp

from meshswarm.api.access import SAFE_METHODS, Login, NotLoggedIn, host_and_port
from meshswarm.api.backend import Backend
from meshswarm.api.credentials import Credentials
from meshswarm.api.exchange import TooMany
from meshswarm.api.gate import Gate
from meshswarm.api.login import cookie_name
from meshswarm.api.public.pages import login_page
from meshswarm.api.public.passkeys import STEPS
from meshswarm.errors import Denied
from meshswarm.model.credential import INVITATION_PATH, CredentialKind
from meshswarm.model.entry import ENTRY, EntrySettings
from meshswarm.store.handlers.passkeys import dashboard_host, is_from_passkey

MAX_STEPS = 30
"""How many steps of logins one address may send to one manager in a minute. A login has two."""

MAX_ADDRESSES = 10_000
"""For how many addresses the steps are counted. The address that came first is forgotten first."""


class PublicGate(Gate):
    """The gate for connections from the entry."""

    def __init__(self, app: ASGIApp, backend: Backend, credentials: Credentials) -> None:
        super().__init__(app, backend, credentials)
        self._rate = LoginRate()

    async def _admitted(self, request: HTTPConnection) -> Login | None:
        request.scope["scheme"] = "https"  # for the redirects that the router makes
        settings = request.state.entry = await self._settings_for(host_and_port(request)[0])
        # The second origin is that of a proxy in front of the entry.
        origins = request.state.origins = {settings.dashboard_url, f"https://{settings.dashboard}"}
        is_safe = request.scope.get("method") in SAFE_METHODS and "upgrade" not in request.headers
        if not is_safe and request.headers.get("origin") not in origins:
            raise Denied(f"the request does not come from a page of {settings.dashboard_url}")
        path = request.scope["path"]
        if path.startswith(STEPS):
            passed = ",".join(request.headers.getlist("x-forwarded-for"))
            self._rate.count(caller_address(passed, settings.trusted_proxies), time.monotonic())
            return None
        if path in ("/", INVITATION_PATH) or path.startswith("/ui/static/"):
            return None
        if cookie := request.cookies.get(cookie_name(request)):
            login = await self._credentials.login(cookie.encode(), {CredentialKind.SESSION})
            if login and login.credential and is_from_passkey(self._backend.view, login.credential):
                return login
        raise NotLoggedIn("this address needs a login", hint="load the page again, and log in")

    async def _settings_for(self, host: str) -> EntrySettings:
        """Return the entry's settings. Raises `Denied` unless the dashboard has this host name."""
        if host != dashboard_host(self._backend.view):
            await self._credentials.catch_up()
        if not host or host != dashboard_host(self._backend.view):
            raise Denied("the dashboard is not published at this address")
        return self._backend.view.http_entries[ENTRY].settings

    def _login_page(self) -> Response:
        return login_page()


class LoginRate:
    """Counts the steps of each address in the present minute."""

    def __init__(self) -> None:
        self._minute = 0.0
        self._steps = Counter[str]()

    def count(self, address: str, now_s: float) -> None:
        """Count one step. Raises `TooMany` beyond the address's limit."""
        if self._minute != now_s // 60:
            self._minute, self._steps = now_s // 60, Counter()
        self._steps[address] += 1
        if len(self._steps) > MAX_ADDRESSES:
            del self._steps[next(iter(self._steps))]
        if self._steps[address] > MAX_STEPS:
            raise TooMany("too many logins have come from your address", hint="wait for a minute")


def caller_address(forwarded_for: str, trusted_proxies: Sequence[str]) -> str:
    """Return the last address in `X-Forwarded-For` that is not a trusted proxy; empty if none is.

    A caller can invent the earlier ones. With IPv6 it has a whole /64, which is returned instead.
    """
    proxies = [ip_network(proxy, strict=False) for proxy in trusted_proxies]
    for text in reversed(forwarded_for.split(",")):
        try:
            address = ip_address(text.strip())
        except ValueError:
            break
        if isinstance(address, IPv6Address):
            address = address.ipv4_mapped or address
        if not any(address in proxy for proxy in proxies):
            return str(ip_network((address, 64), strict=False) if address.version == 6 else address)
    return ""
