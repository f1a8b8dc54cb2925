"""Tell clients which versions of the API this manager speaks."""

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from meshswarm import __version__
from meshswarm.api.access import caller_of
from meshswarm.api.docker.endpoint import API_VERSION, MIN_API_VERSION, endpoint
from meshswarm.api.docker.replies import reply


async def ping(request: Request) -> Response:
    """Answer the first request of each client."""
    caller_of(request)
    return PlainTextResponse("OK", headers={"Swarm": "active/manager"})


async def version(request: Request) -> Response:
    """Answer with the range of versions."""
    caller_of(request)
    versions = {"ApiVersion": API_VERSION, "MinAPIVersion": MIN_API_VERSION}
    return reply({"Version": __version__, "Os": "linux", **versions})


ROUTES = (endpoint("GET", "/_ping", ping), endpoint("GET", "/version", version))
