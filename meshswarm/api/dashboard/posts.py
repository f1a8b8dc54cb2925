"""Read posted forms, and answer with events while some work goes on (`static/posts.js`)."""

import asyncio
from collections.abc import Awaitable, Callable
from urllib.parse import parse_qsl

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from meshswarm.api.dashboard.rendering import HEADERS
from meshswarm.api.dashboard.stream import event
from meshswarm.api.exchange import body_of
from meshswarm.errors import Invalid, MeshswarmError

MAX_FIELDS = 16

BEAT_S = 15.0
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
                await asyncio.sleep(BEAT_S)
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
