"""Turn templates into pages. All values are escaped, and pages load nothing from other hosts."""

from collections.abc import Awaitable, Callable
from functools import wraps
from pathlib import Path

import jinja2
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from meshswarm import __version__
from meshswarm.api.access import NotLoggedIn, session_of
from meshswarm.api.exchange import backend_of, status_of
from meshswarm.errors import MeshswarmError
from meshswarm.mesh.peers import Peer
from meshswarm.model.access import Access, AccessRole
from meshswarm.pacing.wall_clock import now_ms

POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    "form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)
"""The content policy of the pages: no inline script or style, and no other host."""

HEADERS = {
    "Content-Security-Policy": POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cache-Control": "no-store",
}

TEMPLATES = jinja2.Environment(
    loader=jinja2.FileSystemLoader(Path(__file__).parent / "templates"),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    auto_reload=False,
    trim_blocks=True,
    lstrip_blocks=True,
)
TEMPLATES.globals.update(version=__version__, AccessRole=AccessRole)

Handler = Callable[[Request], Awaitable[Response]]


def render(template: str, access: Access, /, **values: object) -> str:
    """Return the HTML of a template for clients with this access."""
    return TEMPLATES.get_template(template).render(values, access=access)


def page(
    request: Request, caller: Peer | None, template: str, /, status: int = 200, **values: object
) -> Response:
    """Answer with a template, such as one that extends `base.html`.

    `caller` is None before a login. The page then shows nothing of the cluster.
    """
    settings = backend_of(request).settings
    access = caller.access if caller else Access(role=AccessRole.VIEW)
    frame = {
        "who": caller.name if caller else "",
        "cluster": settings.cluster.name if caller else "meshswarm",
        "manager": settings.node.name if caller else "",
        "has_session": caller is not None and session_of(request) is not None,
        "now_ms": now_ms(),
    }
    return HTMLResponse(render(template, access, **frame | values), status, HEADERS)


def with_error_page(handler: Handler) -> Handler:
    """Wrap the handler of a page, so that a browser gets its refusals as pages."""

    @wraps(handler)
    async def handle(request: Request) -> Response:
        try:
            return await handler(request)
        except MeshswarmError as error:
            values = {"error": error, "needs_login": isinstance(error, NotLoggedIn)}
            return page(request, None, "error.html", status_of(error), **values)

    return handle
