"""Define an endpoint of Docker's API: its path with and without a version, and its caller."""

import re
from collections.abc import Awaitable, Callable

from starlette.requests import HTTPConnection, Request
from starlette.responses import Response
from starlette.routing import Route

from meshswarm.api.access import LOOKING, caller_of
from meshswarm.api.exchange import TooLarge, Unclassified, backend_of, refusal
from meshswarm.client import Client
from meshswarm.errors import Invalid, MeshswarmError, Unavailable
from meshswarm.model.access import AccessRole, Need
from meshswarm.store.guards.variables import readable_view
from meshswarm.store.lookups.docker_swarm import is_swarm_active
from meshswarm.store.view import View

API_VERSION = "1.47"
MIN_API_VERSION = "1.24"

HEADERS = {"Api-Version": API_VERSION, "Docker-Experimental": "false", "Ostype": "linux"}
"""Docker sends these with every answer."""

CHANGING = Need(AccessRole.DEPLOY, "changing anything")

_OF_A_SWARM = ("/services", "/tasks", "/secrets", "/configs", "/nodes")

Handler = Callable[[Request], Awaitable[Response]]


def endpoint(methods: str, path: str, handler: Handler) -> Route:
    """Return the route for `path` and `/v1.xx/path`. `methods` are separated by spaces."""

    async def checked(request: Request) -> Response:
        try:
            _check_version(request)
            if path.startswith(_OF_A_SWARM) and not is_swarm_active(backend_of(request).view):
                check_active(await backend_of(request).newest())
            response = await handler(request)
        except TooLarge as error:  # Docker's own limit is that of a message to its manager
            response = refusal(Unclassified(error.message))
        except MeshswarmError as error:
            response = refusal(error)
        for name, value in HEADERS.items():
            response.headers.setdefault(name, value)
        return response

    route = Route(path, checked, methods=methods.split(), name=f"docker {methods} {path}")
    plain = route.path_regex.pattern.removeprefix("^")
    route.path_regex = re.compile(f"^(?:/v[0-9.]+)?{plain}")
    return route


def version_of(request: HTTPConnection) -> tuple[int, ...]:
    """Return the version of the API that the client speaks, such as `(1, 47)`."""
    return version_numbers(_version_text(request))


async def state_for(request: HTTPConnection, need: Need = LOOKING) -> View:
    """Check the caller's role, and return a state with all acknowledged changes, as far as the
    caller may read it."""
    access = caller_of(request, need).access
    return readable_view(await backend_of(request).read(), access)


def client_for(request: HTTPConnection, need: Need = CHANGING) -> Client:
    """Check the caller's role, and return a client with the caller's rights."""
    return backend_of(request).client_of(caller_of(request, need))


def check_active(view: View) -> None:
    """Raise `Unavailable` after `docker swarm leave`, in the words that clients know."""
    if not is_swarm_active(view):
        raise Unavailable(
            'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" to '
            "connect this node to swarm and try again."
        )


def _version_text(request: HTTPConnection) -> str:
    named = re.match(r"/v([0-9.]+)/", request.scope["path"])
    return named[1] if named else API_VERSION


def version_numbers(version: str) -> tuple[int, ...]:
    """Return a version such as "1.47" as numbers that can be compared."""
    return tuple(int(part[:9] or 0) for part in version.split("."))


def _check_version(request: Request) -> None:
    """Refuse in Docker's words, which some clients read to find a version that works."""
    asked = _version_text(request)[:20]
    if version_numbers(asked)[:2] > version_numbers(API_VERSION):
        raise Invalid(
            f"client version {asked} is too new. Maximum supported API version is {API_VERSION}"
        )
    if version_numbers(asked) < version_numbers(MIN_API_VERSION):
        raise Invalid(
            f"client version {asked} is too old. Minimum supported API version is "
            f"{MIN_API_VERSION}, please upgrade your client to a newer version"
        )
