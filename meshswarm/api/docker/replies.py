"""Write answers in Docker's formats: times, durations, the head of an object, and long lists."""

import json
import time
from collections.abc import AsyncIterator, Iterable
from functools import lru_cache

from starlette.requests import HTTPConnection
from starlette.responses import Response, StreamingResponse

from meshswarm.api.docker.bodies import Json
from meshswarm.api.exchange import backend_of

SLICE_S = 0.004
"""How long a list is written before the manager's other work gets a turn."""

encoded = json.JSONEncoder(separators=(",", ":"), check_circular=False).encode


def time_text(at_ms: int) -> str:
    """Return the instant in RFC 3339, with nine decimals."""
    return f"{_second_text(at_ms // 1_000)}.{at_ms % 1_000:03}000000Z"


@lru_cache(maxsize=4_096)
def _second_text(at_s: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(at_s))


def nanoseconds(seconds: float) -> int:
    """Return a duration as Docker writes it."""
    return round(seconds * 1e9)


def head(object_id: str, version: int, created_at_ms: int, updated_at_ms: int) -> Json:
    """Return the fields that all objects of a swarm begin with."""
    return {
        "ID": object_id,
        "Version": {"Index": version},
        "CreatedAt": time_text(created_at_ms),
        "UpdatedAt": time_text(updated_at_ms),
    }


def reply(value: object, status: int = 200) -> Response:
    """Return the value as one line of JSON."""
    return Response(encoded(value) + "\n", status, media_type="application/json")


def list_reply(request: HTTPConnection, rows: Iterable[Json | str | None]) -> Response:
    """Return the rows as a JSON list, which is written in slices.

    A string is a row that is encoded already. None is a row that a filter has dropped, so that a
    long search has its pauses too. `rows` must not raise: the status is sent before them.
    """
    turns = backend_of(request).feed.turns

    async def slices() -> AsyncIterator[str]:
        parts, comma, until = ["["], "", time.perf_counter() + SLICE_S
        for row in rows:
            if row is not None:
                parts += (comma, row if isinstance(row, str) else encoded(row))
                comma = ","
            if time.perf_counter() > until:
                yield "".join(parts)
                await turns.next()
                parts, until = [], time.perf_counter() + SLICE_S
        yield "".join(parts) + "]\n"

    return StreamingResponse(slices(), media_type="application/json")
