"""List all routes of the HTTP server."""

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from meshswarm.api import health, login
from meshswarm.api.backend import Backend
from meshswarm.api.dashboard import routes as dashboard
from meshswarm.api.dashboard.live import Dashboard
from meshswarm.api.docker import routes as docker
from meshswarm.api.exchange import refusal
from meshswarm.api.git_hooks import GitHooks
from meshswarm.api.metrics import routes as metrics
from meshswarm.errors import MeshswarmError


def make_app(backend: Backend) -> Starlette:
    """Return the application that answers the requests to this manager."""
    app = Starlette(
        routes=[
            *health.ROUTES,
            *metrics.ROUTES,
            *login.ROUTES,
            GitHooks(backend).route,
            *dashboard.ROUTES,
            *docker.ROUTES,
        ],
        exception_handlers={MeshswarmError: _refused, HTTPException: _unrouted, Exception: _failed},
    )
    app.state.backend = backend
    app.state.dashboard = Dashboard(backend)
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
