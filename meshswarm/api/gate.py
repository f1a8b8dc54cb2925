"""Let a request pass only if it shows who sends it. Every request comes through here first."""

import asyncio

from starlette.requests import HTTPConnection
from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

from meshswarm.api import access, git_hooks
from meshswarm.api.access import Login, NotLoggedIn, Way
from meshswarm.api.backend import LOCAL_ADMIN, Backend
from meshswarm.api.credentials import Credentials
from meshswarm.api.exchange import refusal, status_of
from meshswarm.api.login import HOME, cookie_name, failed, not_logged_in
from meshswarm.errors import Denied, Unavailable
from meshswarm.model.credential import CredentialKind
from meshswarm.pacing.waiting import Turns

REQUESTS_PER_TURN = 16
"""How many requests over TCP and tunnels may begin in one turn of the event loop."""


class Gate:
    """ASGI middleware that sets `request.state.login`, for `access.caller_of`."""

    def __init__(self, app: ASGIApp, backend: Backend, credentials: Credentials) -> None:
        self._app = app
        self._backend = backend
        self._credentials = credentials
        self._names = frozenset(name.lower() for name in backend.settings.http.names)
        self._turns = Turns()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Refuse the request, or pass it on."""
        request = HTTPConnection(scope)
        request.state.credentials = self._credentials
        if request.state.way is not Way.SOCKET:
            await self._turns.next(1 / REQUESTS_PER_TURN)
        try:
            login = request.state.login = await self._admitted(request)
        except (Denied, Unavailable) as error:
            if scope["type"] == "websocket":
                await send({"type": "websocket.close"})  # before the handshake, this sends 403
            else:
                await self._refusal(request, error)(scope, receive, send)
            return
        if login is None or login.credential is None:
            await self._app(scope, receive, send)
        else:
            await self._while_valid(login, scope, receive, send)

    async def _admitted(self, request: HTTPConnection) -> Login | None:
        """Return the login; None at a public address. Raises `Denied` or `Unavailable`."""
        access.check_host(request, self._names)
        if request.state.way is Way.SOCKET:
            access.check_origin(request, has_session=False)
            return Login(LOCAL_ADMIN)
        path = request.scope["path"]
        if path in ("/", "/healthz", "/readyz") or path.startswith(("/login/", "/ui/static/")):
            return None
        if request.scope.get("method") == "POST" and git_hooks.PATH.fullmatch(path):
            return None  # the handler checks the signature
        kind, presented = _presented(request)
        login = await self._credentials.login(presented, {kind})
        if login is None or request.state.owner not in (None, login.caller.id):
            raise NotLoggedIn(
                f"the {kind.value} is not valid: it is unknown, has expired, or was revoked",
                hint=_hint(request),
            )
        access.check_origin(request, has_session=kind is CredentialKind.SESSION)
        return login

    def _refusal(self, request: HTTPConnection, error: Denied | Unavailable) -> Response:
        is_browser = "text/html" in request.headers.get("accept", "")
        if is_browser and isinstance(error, Unavailable):
            return failed("The login failed", error, status_of(error))
        if not isinstance(error, NotLoggedIn):
            return refusal(error)
        response = self._login_page() if is_browser else refusal(error)
        response.headers["www-authenticate"] = 'Bearer realm="meshswarm"'
        return response

    def _login_page(self) -> Response:
        return not_logged_in()

    async def _while_valid(self, login: Login, scope: Scope, receive: Receive, send: Send) -> None:
        """Run the handler, and cut it off with its connection when the login ends."""
        limit = asyncio.timeout(None)
        try:
            async with limit:

                def end() -> None:
                    scope["state"]["transport"].abort()
                    # The server hears of the lost connection first, and then expects no answer.
                    limit.reschedule(asyncio.get_running_loop().time() + 0.01)

                with self._credentials.watching(login, end):
                    await self._app(scope, receive, send)
        except TimeoutError:
            if not limit.expired():
                raise


def _presented(request: HTTPConnection) -> tuple[CredentialKind, bytes]:
    """Return the request's token, or else its session or certificate. Raises `NotLoggedIn`."""
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    if scheme.lower() == "bearer":
        return CredentialKind.TOKEN, token.strip().encode()
    if _is_page(request) and (cookie := request.cookies.get(cookie_name(request))):
        return CredentialKind.SESSION, cookie.encode()
    if request.state.certificate:
        return CredentialKind.CERTIFICATE, request.state.certificate
    raise NotLoggedIn("this address needs a login", hint=_hint(request))


def _is_page(request: HTTPConnection) -> bool:
    return f"{request.scope['path']}/".startswith(HOME)


def _hint(request: HTTPConnection) -> str:
    if _is_page(request):
        return "`meshswarm dashboard` logs a browser in"
    return "`meshswarm client token NAME` makes a token, and `client certificate` files for Docker"
