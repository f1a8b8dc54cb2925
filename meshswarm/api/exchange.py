"""Read requests within limits, and answer errors as Docker's API does: `{"message": ...}`."""

from http import HTTPStatus

from starlette.requests import HTTPConnection, Request
from starlette.responses import JSONResponse, Response

from meshswarm.api.access import NotLoggedIn
from meshswarm.api.backend import Backend
from meshswarm.errors import Conflict, Denied, Invalid, MeshswarmError, NotFound, Unavailable

MAX_BODY_BYTES = 4 << 20
"""The largest body of a request, unless its handler names another limit."""


class TooLarge(Invalid):
    """The body of the request is beyond its limit."""


class TooMany(Unavailable):
    """The caller has sent more requests than it may."""


class Unsupported(Invalid):
    """The request asks for a change that is never made."""


class Unclassified(Invalid):
    """The request is wrong in a way for which Docker has no status of its own, and answers 500."""


STATUSES = (
    (Unclassified, HTTPStatus.INTERNAL_SERVER_ERROR),
    (Unsupported, HTTPStatus.NOT_IMPLEMENTED),
    (TooLarge, 413),
    (Invalid, HTTPStatus.BAD_REQUEST),
    (NotLoggedIn, HTTPStatus.UNAUTHORIZED),
    (Denied, HTTPStatus.FORBIDDEN),
    (NotFound, HTTPStatus.NOT_FOUND),
    (Conflict, HTTPStatus.CONFLICT),
    (TooMany, HTTPStatus.TOO_MANY_REQUESTS),
    (Unavailable, HTTPStatus.SERVICE_UNAVAILABLE),
)
"""The status for each kind of error. The first row that fits counts."""


def backend_of(request: HTTPConnection) -> Backend:
    """Return the manager that serves the request."""
    backend: Backend = request.app.state.backend
    return backend


async def body_of(request: Request, most_bytes: int = MAX_BODY_BYTES) -> bytes:
    """Return the request's body. Raises `TooLarge` without reading more than the limit."""
    body = bytearray()
    async for piece in request.stream():
        body += piece
        if len(body) > most_bytes:
            raise TooLarge(f"the body of this request may have {most_bytes:,} bytes at most")
    return bytes(body)


def status_of(error: MeshswarmError) -> int:
    """Return the HTTP status that says who must act."""
    fitting = (status for kind, status in STATUSES if isinstance(error, kind))
    return next(fitting, HTTPStatus.INTERNAL_SERVER_ERROR)


def refusal(error: MeshswarmError) -> Response:
    """Return the error with its details, place and hint in one message."""
    parts = (error.message, *error.details, error.where and f"at {error.where}", error.hint)
    return JSONResponse({"message": "; ".join(filter(None, parts))}, status_of(error))
