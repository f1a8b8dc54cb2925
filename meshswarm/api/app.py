"""List all routes of the HTTP server, and answer the checks of its health."""

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Route

from meshswarm.api import login
from meshswarm.api.backend import Backend
from meshswarm.api.dashboard import routes as dashboard
from meshswarm.api.dashboard.live import Dashboard
from meshswarm.api.docker import routes as docker
from meshswarm.api.exchange import backend_of, refusal
from meshswarm.api.git_hooks import GitHooks
from meshswarm.api.metrics import routes as metrics
from meshswarm.api.public import passkeys
from meshswarm.errors import MeshswarmError, Unavailable


def make_app(backend: Backend) -> Starlette:
    """Return the application that answers the requests to this manager."""
    app = Starlette(
        routes=[
            *ROUTES,
            *metrics.ROUTES,
            *login.ROUTES,
            GitHooks(backend).route,
            *dashboard.ROUTES,
            *docker.ROUTES,
        ],
        exception_handlers=_HANDLERS,
    )
    app.state.backend = backend
    app.state.dashboard = Dashboard(backend)
    return app


def make_public_app(private: Starlette) -> Starlette:
    """Return the application for the entry's requests. It has the dashboard and nothing else."""
    app = Starlette(
        routes=[
            Route("/", login.go_home),
            Route("/ui/logout", login.log_out, methods=["POST"]),
            *passkeys.ROUTES,
            *dashboard.ROUTES,
        ],
        exception_handlers=_HANDLERS,
    )
    app.state = private.state
    return app


async def _refused(request: Request, error: Exception) -> Response:
    assert isinstance(error, MeshswarmError)
    return refusal(error)


async def _unrouted(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    message = "page not found" if error.status_code == 404 else error.detail.lower()
    return JSONResponse({"message": message}, error.status_code, error.headers)


async def _failed(request: Request, error: Exception) -> Response:
    """Answer after a bug. The server logs its stack."""
    return refusal(MeshswarmError("the request failed", hint="the manager's log has the details"))


_HANDLERS = {MeshswarmError: _refused, HTTPException: _unrouted, Exception: _failed}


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
