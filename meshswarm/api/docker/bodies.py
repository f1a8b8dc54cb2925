"""Read JSON bodies and write answers by the rules on which Docker's clients rely."""

import json
import math
import time
from collections.abc import AsyncIterator, Iterable, Mapping
from functools import lru_cache
from typing import Any

from attrs import frozen
from starlette.requests import HTTPConnection, Request
from starlette.responses import Response, StreamingResponse

from meshswarm.api.exchange import MAX_BODY_BYTES, backend_of, body_of
from meshswarm.errors import Invalid

# --- bodies, by the rules of Go's decoder ---------------------------------------------------------
# Keys match without regard to case, and `null` is the same as a missing key. The result is what
# Docker would write again: keys in their own spelling, and no empty text, list or map, 0 or false.
#
# A shape is `str`, `int`, `float` or `bool`, a `range` of integers, a tuple of the allowed words, a
# dict with the shape of each field, a list with the shape of its items, `MapOf` or `Kept`.

Json = dict[str, Any]

COUNT = range(1 << 63)
"""The shape of a number that cannot be negative."""

MAX_ITEMS = 5_000
"""The most values in one body, which bounds the time that reading it takes."""

_NOUNS = {str: "a string", int: "an integer", float: "a number", bool: "true or false"}


@frozen
class MapOf:
    """An object with any keys, whose values have one shape."""

    shape: object


@frozen
class Kept:
    """A field for which 0, false or empty differs from a missing one: a pointer in Go."""

    shape: object


LABELS = MapOf(str)


async def json_of(
    request: Request, shape: Mapping[str, object], most_bytes: int = MAX_BODY_BYTES
) -> tuple[Json, list[str]]:
    """Return the request's body in this shape, and the paths of its unknown fields."""
    return conformed(decoded(request, await body_of(request, most_bytes)), shape)


def decoded(request: Request, body: bytes) -> object:
    """Return the JSON in the request's body. An empty body is an empty object."""
    kind = request.headers.get("content-type", "").partition(";")[0].strip().lower()
    if body and kind != "application/json":
        raise Invalid(f"unsupported Content-Type header ({kind[:80]}): must be 'application/json'")
    try:
        plain = json.loads(body or b"null")
    except (ValueError, RecursionError) as error:
        raise Invalid(f"invalid JSON: {error}") from None
    return {} if plain is None else plain


def conformed(plain: object, shape: Mapping[str, object]) -> tuple[Json, list[str]]:
    """Return the value in this shape, and the paths of its unknown fields. Raises `Invalid`."""
    reader = _Reader()
    return reader.read(plain, shape, ""), reader.unknown


class _Reader:
    def __init__(self) -> None:
        self.unknown: list[str] = []
        self._left = MAX_ITEMS

    def read(self, value: object, shape: object, path: str) -> Any:
        self._count()
        match shape, value:
            case Kept(), _:
                return self.read(value, shape.shape, path)
            case dict(), dict():
                return self._fields(value, shape, path)
            case MapOf(), dict():
                return {
                    _scalar(key, str, path): self.read(item, shape.shape, f"{path}.{key[:80]}")
                    for key, item in value.items()
                }
            case list(), list():
                return [self.read(item, shape[0], f"{path}[{at}]") for at, item in enumerate(value)]
            case dict() | MapOf(), _:
                raise _wrong(path, "an object")
            case list(), _:
                raise _wrong(path, "a list")
        return _scalar(value, shape, path)

    def _fields(self, value: Json, shape: Json, path: str) -> Json:
        names = {name.lower(): name for name in shape}
        fields = {}
        for key, item in value.items():
            name = names.get(key.lower())
            inner = f"{path}.{name or ascii(key[:80])[1:-1]}".removeprefix(".")
            if name is None or item is None:
                self._count()
                if item:
                    self.unknown.append(inner)
                continue
            read = self.read(item, shape[name], inner)
            if read or isinstance(shape[name], dict | Kept):
                fields[name] = read
        return fields

    def _count(self) -> None:
        self._left -= 1
        if self._left < 0:
            raise Invalid(f"the body of a request may have {MAX_ITEMS:,} values at most")


def _scalar(value: Any, shape: object, path: str) -> Any:
    if isinstance(shape, tuple):
        word = _scalar(value, str, path).lower()
        if word and word not in shape:
            raise _wrong(path, f"one of {', '.join(shape)}")
        return word
    if isinstance(shape, range):
        if _scalar(value, int, path) not in shape:
            raise _wrong(path, f"from {shape.start:,} to {shape.stop - 1:,}")
        return value
    assert isinstance(shape, type)
    if value is None:
        return shape()
    if type(value) is not shape and (shape, type(value)) != (float, int):
        raise _wrong(path, _NOUNS[shape])
    if isinstance(value, str):
        return value.encode(errors="replace").decode()  # JSON allows half a surrogate pair
    if not -(1 << 63) <= value < 1 << 63 or math.isnan(value):
        raise _wrong(path, "a number of 64 bits")
    return value


def _wrong(path: str, expected: str) -> Invalid:
    return Invalid(f"invalid JSON: {path or 'the body'} must be {expected}")


def unknown_fields(paths: list[str]) -> list[str]:
    """Return the warning for these fields. Like Docker, we accept a request that has them."""
    return [f"unknown fields have no effect: {', '.join(paths[:20])}"] if paths else []


# --- answers: times, durations, the head of an object, and long lists -----------------------------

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
