"""Write server-sent events, as `static/dashboard.js` reads them."""

import json
from collections.abc import AsyncGenerator, AsyncIterator, Iterable

from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from meshswarm.api.dashboard.rendering import HEADERS

BEAT_S = 2.0
"""The time between two heartbeats of a stream. A page is not connected after 5 s of silence."""


SHARE_OF_TURN = 0.05
"""The part of a turn of the event loop that writing to one browser counts for."""


def event(name: str, data: object) -> bytes:
    """Return one event. Its data is JSON, so no text can begin another event."""
    return f"event: {name}\ndata: {json.dumps(data, separators=(',', ':'))}\n\n".encode()


def pieces_event(pieces: Iterable[str]) -> bytes:
    """Return an event with HTML elements. Each replaces the element of the page with its id."""
    return event("pieces", "".join(pieces))


def event_stream(events: AsyncIterator[bytes]) -> Response:
    """Answer with these events, until they end or the browser leaves."""
    headers = HEADERS | {"X-Accel-Buffering": "no"}  # else nginx holds the events back
    return _Stream(events, headers=headers, media_type="text/event-stream")


class _Stream(StreamingResponse):
    """Closes its generator at once when the browser leaves, and not when it is collected."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await super().__call__(scope, receive, send)
        finally:
            if isinstance(self.body_iterator, AsyncGenerator):
                await self.body_iterator.aclose()
