"""Read posted forms, and write server-sent events as the scripts in `static/` read them."""

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable
from urllib.parse import parse_qsl

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from meshswarm.api.dashboard.rendering import HEADERS
from meshswarm.api.exchange import body_of
from meshswarm.errors import Invalid, MeshswarmError

# --- events, as `static/dashboard.js` reads them --------------------------------------------------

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


# --- posted forms, answered with events while the work goes on (`static/posts.js`) ----------------

MAX_FIELDS = 16

POST_HEARTBEAT_S = 15.0
"""How often a silent answer gets a sign of life, since proxies end silent connections."""

Push = Callable[[bytes], Awaitable[None]]


async def fields_of(request: Request, most_bytes: int = 4_096) -> dict[str, str]:
    """Return the fields of a posted form. Raises `Invalid` if it is not one, or too large."""
    body = await body_of(request, most_bytes)
    try:
        return dict(parse_qsl(body.decode(), errors="strict", max_num_fields=MAX_FIELDS))
    except ValueError:
        raise Invalid(f"the body must be a form in UTF-8, of {MAX_FIELDS} fields at most") from None


class Pushing(Response):
    """Answers with the events that `work` pushes. The work is cancelled when the browser leaves.

    A refusal that the work raises becomes the event `refused`.
    """

    def __init__(self, work: Callable[[Push], Awaitable[None]]) -> None:
        self.status_code, self.media_type, self.background = 200, "text/event-stream", None
        self.init_headers(HEADERS | {"X-Accel-Buffering": "no"})
        self._work = work

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the answer."""

        async def push(data: bytes) -> None:
            await send({"type": "http.response.body", "body": data, "more_body": True})

        async def work() -> None:
            try:
                await self._work(push)
            except MeshswarmError as error:
                await push(event("refused", "; ".join(filter(None, (error.message, error.hint)))))
            await push(event("end", None))
            await send({"type": "http.response.body"})

        async def heartbeat() -> None:
            while True:
                await asyncio.sleep(POST_HEARTBEAT_S)
                await push(event("beat", None))

        async def browser_left() -> None:
            while (await receive())["type"] != "http.disconnect":
                pass

        await send({"type": "http.response.start", "status": 200, "headers": self.raw_headers})
        async with asyncio.TaskGroup() as group:
            parts = [
                group.create_task(job(), name=job.__name__)
                for job in (work, heartbeat, browser_left)
            ]
            await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
            for part in parts:
                part.cancel()
