"""Exchange a link for a session cookie, and end a session."""

import secrets
from contextlib import suppress

from starlette.requests import HTTPConnection, Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Route

from meshswarm.api import login_page
from meshswarm.api.access import Login, Way, session_of
from meshswarm.api.exchange import backend_of, status_of
from meshswarm.api.origins import host_and_port
from meshswarm.errors import Denied, MeshswarmError, Unavailable
from meshswarm.model.addresses import is_loopback
from meshswarm.model.credential import LINKS, SESSION_MS, digest_of
from meshswarm.store.commands import Command, encode_command
from meshswarm.store.topics.credentials import EndCredentials, StartSession

HOME = "/ui/"


def cookie_name(request: HTTPConnection) -> str:
    """Return a name with the port: browsers share cookies between all ports of a host."""
    return f"meshswarm-session-{host_and_port(request)[1]}"


async def log_in(request: Request) -> Response:
    """Start a session with the link, and go to the dashboard."""
    if request.method == "HEAD":  # a check of the address must not use the link up
        return Response()
    secret = request.path_params["secret"].encode()
    try:
        link: Login | None = await request.state.credentials.login(secret, LINKS)
    except Unavailable as error:
        return login_page.failed("The login failed", error, status_of(error))
    if link is None or link.credential is None or request.state.owner not in (None, link.caller.id):
        return login_page.link_is_over()
    cookie = secrets.token_urlsafe(32)
    start = StartSession(link_id=link.credential.id, digest=digest_of(cookie.encode()))
    try:
        await _carry_out(request, start, link.caller.name)
    except Denied:
        return login_page.link_is_over()
    except MeshswarmError as error:
        return login_page.failed("The login failed", error, status_of(error))
    response = RedirectResponse(HOME, 303, login_page.HEADERS)
    _set_cookie(request, response, cookie, SESSION_MS // 1_000)
    return response


async def log_out(request: Request) -> Response:
    """End the session on all managers. The browser forgets its cookie even without a quorum."""
    response = login_page.logged_out()
    if (session := session_of(request)) is not None:
        end = EndCredentials(member_id=session.member_id, ids=(session.id,))
        try:
            await _carry_out(request, end, request.state.login.caller.name)
        except Unavailable as error:
            title = "Logged out in this browser only"
            response = login_page.failed(title, error, status_of(error))
    _set_cookie(request, response, "", 0)
    return response


async def _carry_out(request: Request, command: Command, by: str) -> None:
    backend = backend_of(request)
    outcome = await backend.manager.proposals.submit(encode_command(command), None, by)
    if outcome.error is not None:
        raise outcome.error
    with suppress(Unavailable):  # it is done, and this manager only learns of it later
        await backend.read()


def _set_cookie(request: Request, response: Response, value: str, lifetime_s: int) -> None:
    is_secure = request.state.way is Way.TLS or not is_loopback(host_and_port(request)[0])
    response.set_cookie(
        cookie_name(request),
        value,
        max_age=lifetime_s,
        path=HOME.rstrip("/"),
        secure=is_secure,
        httponly=True,
        samesite="lax",  # with "strict", a link in a chat would open a page that is logged out
    )


async def go_home(request: Request) -> Response:
    """Send a browser to where its session counts."""
    query = request.scope["query_string"].decode("latin-1")
    return RedirectResponse(f"{HOME}?{query}" if query else HOME, 303)


ROUTES = (
    Route("/", go_home),
    Route("/login/{secret}", log_in),
    Route("/ui/logout", log_out, methods=["POST"]),
)
