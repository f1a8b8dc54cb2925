"""Write server-sent events, as `static/dashboard.js` reads them."""

import json
from collections.abc import AsyncIterator, Iterable

from starlette.responses import Response, StreamingResponse

from meshswarm.api.dashboard.rendering import HEADERS

BEAT_S = 2.0
"""The time between two heartbeats of a stream. A page is not connected after 5 s of silence."""


def event(name: str, data: object) -> bytes:
    """Return one event. Its data is JSON, so no text can begin another event."""
    return f"event: {name}\ndata: {json.dumps(data, separators=(',', ':'))}\n\n".encode()


def pieces_event(pieces: Iterable[str]) -> bytes:
    """Return an event with HTML elements. Each replaces the element of the page with its id."""
    return event("pieces", "".join(pieces))


def event_stream(events: AsyncIterator[bytes]) -> Response:
    """Answer with these events, until they end or the browser leaves."""
    headers = HEADERS | {"X-Accel-Buffering": "no"}  # else nginx holds the events back
    return StreamingResponse(events, headers=headers, media_type="text/event-stream")
