"""The pages for a browser that is not logged in. Each is complete without other files."""

import base64
import hashlib
from html import escape
from http import HTTPStatus

from starlette.responses import HTMLResponse, Response

from meshswarm.errors import Denied, MeshswarmError

STYLE = """
:root { color-scheme: light dark; font: 16px/1.5 system-ui, sans-serif }
main { max-width: 34rem; margin: 18vh auto 0; padding: 0 1.25rem; overflow-wrap: anywhere }
h1 { font-size: 1.6rem; line-height: 1.25; margin: .25rem 0 1rem }
header { opacity: .7; font-weight: 600 }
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
    return _page("You are not logged in", HOW, 401)


def link_is_over() -> Response:
    """Return the page for a link that starts no session."""
    back = '<p>If you opened it in this browser, <a href="/ui/">go to the dashboard</a>.</p>'
    return _page("This link was used already, has expired, or is not valid", back + HOW, 403)


def logged_out() -> Response:
    """Return the page after a logout."""
    return _page("You are logged out", HOW, 200)


def failed(title: str, error: MeshswarmError, status: int) -> Response:
    """Return a page with the error and its hint."""
    hint = f"<pre>{escape(error.hint)}</pre>" if error.hint else ""
    return _page(title, f"<p>{escape(error.message)}</p>{hint}", status)


def not_forwarded(error: MeshswarmError) -> bytes:
    """Return the whole response of `meshswarm dashboard` when no manager takes its connection."""
    reasons = "\n".join((error.message, *error.details))
    why = f"<pre>{escape(reasons)}</pre>"
    if isinstance(error, Denied):
        page = _page("You have no access to this cluster", REVOKED + why, 403)
    else:
        page = _page("No manager answers", UNREACHED + why, 503)
    lines = [f"HTTP/1.1 {page.status_code} {HTTPStatus(page.status_code).phrase}"]
    lines += [f"{name}: {value}" for name, value in page.headers.items()]
    return "\r\n".join([*lines, "connection: close", "", ""]).encode() + page.body


def _page(title: str, body: str, status: int) -> Response:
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
