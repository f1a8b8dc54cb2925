"""Exchange a link for a session cookie, and end a session."""

import base64
import hashlib
import secrets
from contextlib import suppress
from html import escape
from http import HTTPStatus

from starlette.requests import HTTPConnection, Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.routing import Route

from meshswarm.api.access import Login, Way, host_and_port, session_of
from meshswarm.api.exchange import backend_of, status_of
from meshswarm.errors import Denied, MeshswarmError, Unavailable
from meshswarm.model.credential import LINKS, SESSION_MS, digest_of
from meshswarm.model.network import is_loopback
from meshswarm.store.commands import Command, encode_command
from meshswarm.store.topics.credentials import EndCredentials, StartSession

HOME = "/ui/"


def cookie_name(request: HTTPConnection) -> str:
    """Return a name with the port: browsers share cookies between all ports of a host.

    At the public address, the prefix keeps apps on neighbouring domains from setting the cookie.
    """
    if request.state.way is Way.ENTRY:
        return "__Host-meshswarm-session"
    return f"meshswarm-session-{host_and_port(request)[1]}"


async def log_in(request: Request) -> Response:
    """Start a session with the link, and go to the dashboard."""
    if request.method == "HEAD":  # a check of the address must not use the link up
        return Response()
    secret = request.path_params["secret"].encode()
    try:
        link: Login | None = await request.state.credentials.login(secret, LINKS)
    except Unavailable as error:
        return failed("The login failed", error, status_of(error))
    if link is None or link.credential is None or request.state.owner not in (None, link.caller.id):
        return link_is_over()
    cookie = secrets.token_urlsafe(32)
    start = StartSession(link_id=link.credential.id, digest=digest_of(cookie.encode()))
    try:
        await _carry_out(request, start, link.caller.name)
    except Denied:
        return link_is_over()
    except MeshswarmError as error:
        return failed("The login failed", error, status_of(error))
    response = RedirectResponse(HOME, 303, HEADERS)
    set_cookie(request, response, cookie, SESSION_MS // 1_000)
    return response


async def log_out(request: Request) -> Response:
    """End the session on all managers. The browser forgets its cookie even without a quorum."""
    response = RedirectResponse(HOME, 303) if request.state.way is Way.ENTRY else logged_out()
    if (session := session_of(request)) is not None:
        end = EndCredentials(member_id=session.member_id, ids=(session.id,))
        try:
            await _carry_out(request, end, request.state.login.caller.name)
        except Unavailable as error:
            title = "Logged out in this browser only"
            response = failed(title, error, status_of(error))
    set_cookie(request, response, "", 0)
    return response


async def _carry_out(request: Request, command: Command, by: str) -> None:
    backend = backend_of(request)
    outcome = await backend.manager.proposals.submit(encode_command(command), None, by)
    if outcome.error is not None:
        raise outcome.error
    with suppress(Unavailable):  # it is done, and this manager only learns of it later
        await backend.read()


def set_cookie(request: Request, response: Response, value: str, lifetime_s: int) -> None:
    """Give the browser the cookie of a session. With a lifetime of 0, the browser forgets it."""
    is_public = request.state.way is Way.ENTRY
    is_secure = request.state.way is Way.TLS or not is_loopback(host_and_port(request)[0])
    response.set_cookie(
        cookie_name(request),
        value,
        max_age=lifetime_s,
        path="/" if is_public else HOME.rstrip("/"),  # the prefix of its name demands "/"
        secure=is_secure or is_public,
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


# --- the pages for a browser that is not logged in ------------------------------------------------
# Each page is complete without other files.

STYLE = """
:root { color-scheme: light dark; font: 16px/1.5 system-ui, sans-serif }
main { max-width: 34rem; margin: 18vh auto 0; padding: 0 1.25rem; overflow-wrap: anywhere }
h1 { font-size: 1.6rem; line-height: 1.25; margin: .25rem 0 1rem }
header { opacity: .7; font-weight: 600 }
button { font: inherit; font-weight: 600; padding: .8rem 1.4rem; border: 0; border-radius: .5rem;
  background: CanvasText; color: Canvas; cursor: pointer }
button:disabled { opacity: .4; cursor: default }
[role=alert] { color: light-dark(#b3261e, #ffb4ab) }
pre { padding: .8rem 1rem; border-radius: .5rem; background: #8882; white-space: pre-wrap }
"""

_STYLE_HASH = base64.b64encode(hashlib.sha256(STYLE.encode()).digest()).decode()

HEADERS = {
    "cache-control": "no-store",
    "content-security-policy": f"default-src 'none'; style-src 'sha256-{_STYLE_HASH}'; "
    "img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
}

HOW = """<p>To log in, run this on a machine that uses the cluster:</p>
<pre>meshswarm dashboard</pre>"""

REVOKED = """<p>Your client was revoked, or its key belongs to another cluster. An admin can give
you access again with <code>meshswarm client add NAME --role ROLE</code>.</p>"""

UNREACHED = """<p>Your services may run all the same. Reload this page to try again.</p>"""


def not_logged_in() -> Response:
    """Return the page for a browser without a valid session."""
    return plain_page("You are not logged in", HOW, 401)


def link_is_over() -> Response:
    """Return the page for a link that starts no session."""
    back = '<p>If you opened it in this browser, <a href="/ui/">go to the dashboard</a>.</p>'
    return plain_page("This link was used already, has expired, or is not valid", back + HOW, 403)


def logged_out() -> Response:
    """Return the page after a logout."""
    return plain_page("You are logged out", HOW, 200)


def failed(title: str, error: MeshswarmError, status: int) -> Response:
    """Return a page with the error and its hint."""
    hint = f"<pre>{escape(error.hint)}</pre>" if error.hint else ""
    return plain_page(title, f"<p>{escape(error.message)}</p>{hint}", status)


def not_forwarded(error: MeshswarmError) -> bytes:
    """Return the whole response of `meshswarm dashboard` when no manager takes its connection."""
    reasons = "\n".join((error.message, *error.details))
    why = f"<pre>{escape(reasons)}</pre>"
    if isinstance(error, Denied):
        page = plain_page("You have no access to this cluster", REVOKED + why, 403)
    else:
        page = plain_page("No manager answers", UNREACHED + why, 503)
    lines = [f"HTTP/1.1 {page.status_code} {HTTPStatus(page.status_code).phrase}"]
    lines += [f"{name}: {value}" for name, value in page.headers.items()]
    return "\r\n".join([*lines, "connection: close", "", ""]).encode() + page.body


def plain_page(title: str, body: str, status: int) -> Response:
    """Return a page with this title and body, which are HTML."""
    page = f"""<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<link rel="icon" href="data:,">
<title>{title} · meshswarm</title>
<style>{STYLE}</style>
<main><header>meshswarm</header><h1>{title}</h1>{body}</main>
</html>
"""
    return HTMLResponse(page, status, HEADERS)
