"""Read the parameters of a query as Docker does. Unknown parameters are ignored."""

import re

from starlette.requests import HTTPConnection

from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.ids import Version

_TRUE = ("1", "t", "T", "true", "True", "TRUE")
_FALSE = ("", "0", "f", "F", "false", "False", "FALSE")


def flag(request: HTTPConnection, name: str) -> bool:
    """Return whether the parameter is set. Any word counts as true, except the usual ones."""
    value = request.query_params.get(name, "").strip().lower()
    return value not in ("", "0", "no", "false", "none")


def strict_flag(request: HTTPConnection, name: str) -> bool:
    """Return a parameter for which Docker accepts only the words of Go's `ParseBool`."""
    text = request.query_params.get(name, "")
    if text not in (*_TRUE, *_FALSE):
        raise Invalid(f"invalid value for {name}: {text[:40]}", hint="use true or false")
    return text in _TRUE


def object_version(request: HTTPConnection, noun: str) -> Version:
    """Return the version of the object on which an update is based."""
    text = request.query_params.get("version", "")
    if not re.fullmatch(r"[0-9]{1,19}", text):
        raise Invalid(
            f"invalid {noun} version {text[:40]!r}",
            hint=f"pass the {noun}'s `Version.Index` as the parameter `version`",
        )
    return Version(int(text))


def rpc_error(code: str, text: str) -> str:
    """Return a message as Docker passes it on from its manager. Some clients compare all of it."""
    return f"rpc error: code = {code} desc = {text}"


def out_of_sequence() -> MeshswarmError:
    """Return the error for an update of an outdated version. Clients know its text and status."""
    return MeshswarmError(rpc_error("Unknown", "update out of sequence"))


def instant_ms(request: HTTPConnection, name: str) -> int | None:
    """Return a parameter such as `since`, which is `SECONDS[.FRACTION]`; None if it is 0."""
    text = request.query_params.get(name) or "0"
    match = re.fullmatch(r"([0-9]{1,11})(?:\.([0-9]+))?", text)
    if match is None:
        raise Invalid(f"invalid value for {name!r}: {text[:40]!r} is not a Unix time in seconds")
    return int(match[1]) * 1_000 + int(f"{match[2] or ''}000"[:3]) or None
