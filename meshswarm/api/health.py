"""Answer the checks of load balancers and supervisors. They need no login."""

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from meshswarm.api.exchange import backend_of
from meshswarm.errors import Unavailable


async def healthz(request: Request) -> Response:
    """Answer as long as the manager's event loop runs."""
    return PlainTextResponse("ok\n")


async def readyz(request: Request) -> Response:
    """Answer with 200 if a majority confirms a leader, and this manager has its state."""
    try:
        await backend_of(request).read()
    except Unavailable:
        return PlainTextResponse("not ready: this manager reaches no leader with a quorum\n", 503)
    return PlainTextResponse("ok\n")


ROUTES = (Route("/healthz", healthz), Route("/readyz", readyz))
