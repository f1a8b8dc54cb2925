"""Resolve single values and mappings, as `docker compose config` prints them.

Each function takes a plain value in any form that Compose accepts, and returns the resolved one.
`attributes` says which function an attribute takes.
"""

import posixpath
import struct
from collections.abc import Callable, Collection, Mapping
from datetime import datetime
from typing import Any

from meshswarm.compose.attributes import parse_text
from meshswarm.compose.diagnostics import Unfit
from meshswarm.compose.source import scalars

Plain = Any
Resolve = Callable[[Plain], Plain]

_TRUE = ("true", "yes", "on", "y", "t", "1")
_LONG_UNITS = (("h", 3_600_000_000_000), ("m", 60_000_000_000))


def fields(shapes: Mapping[str, Resolve], *, kept: Collection[str] = ()) -> Resolve:
    """Return a function that resolves a mapping with these attributes.

    Compose leaves out empty values, except for those in `kept`.
    """

    def read(value: Plain) -> Plain:
        found = {
            key: shapes[key](item) if key in shapes and item is not None else item
            for key, item in value.items()
        }
        return {key: info for key, info in found.items() if info or key in kept}

    return read


def each(shape: Resolve) -> Resolve:
    """Return a function that resolves the items of a list."""
    return lambda value: [shape(item) for item in value]


def each_named(shape: Resolve) -> Resolve:
    """Return a function that resolves the values of a mapping whose keys are names."""
    return lambda value: {key: shape(item) for key, item in value.items()}


def text(value: Plain) -> str:
    """Return a single value as a string."""
    return scalars.stringified(value)


def texts(value: Plain) -> list[str]:
    """Return a single value or a list as a list of strings."""
    if value == "":
        return []
    return [text(item) for item in value] if isinstance(value, list) else [text(value)]


def once(value: Plain) -> list[str]:
    """Return a list of strings without repetitions."""
    return list(dict.fromkeys(value))


def texts_by_name(value: Plain) -> dict[str, str]:
    """Return a mapping of single values as a mapping of strings."""
    return {key: text(item) for key, item in value.items()}


def words(value: Plain) -> list[str]:
    """Return a command as a list of words."""
    if not isinstance(value, str):
        return [text(item) for item in value]
    try:
        return list(parse_text.words(value))
    except Unfit:
        return value.split()


def optional_pairs(value: Plain) -> dict[str, str | None]:
    """Return `KEY=VALUE` strings or a mapping as a mapping, with None for a key without a value."""
    if isinstance(value, dict):
        return {key: None if item is None else text(item) for key, item in value.items()}
    parts = (text(item).partition("=") for item in value)
    return {key: given if sign else None for key, sign, given in parts}


def pairs(value: Plain) -> dict[str, str]:
    """Return `KEY=VALUE` strings or a mapping as a mapping, with "" for a key without a value."""
    return {key: given or "" for key, given in optional_pairs(value).items()}


def names(value: Plain) -> dict[str, Plain]:
    """Return a list of names as a mapping without values."""
    return dict.fromkeys(value) if isinstance(value, list) else dict(value)


def flag(value: Plain) -> bool:
    """Return true or false for every word that means one of them."""
    return value if isinstance(value, bool) else text(value).lower() in _TRUE


def whole(value: Plain) -> int:
    """Return a number without its fraction, which Compose ignores."""
    return int(value)


def number(value: Plain) -> int | float:
    """Return a number, which Compose keeps with about seven digits."""
    exact = float(value)
    if exact.is_integer():
        return int(exact)
    (kept,) = struct.unpack("f", struct.pack("f", exact))
    shortest = (float(f"{kept:.{digits}g}") for digits in range(1, 10))
    return next(
        (number for number in shortest if struct.pack("f", number) == struct.pack("f", kept)), exact
    )


def size(value: Plain) -> str:
    """Return a number of bytes as a string, or "" for 0."""
    if isinstance(value, int | float):
        found = int(value)
    else:
        found = -1 if value == "-1" else parse_text.size(text(value))
    return str(found) if found else ""


def duration(value: Plain) -> str:
    """Return a duration as Go prints it: `1m30s`, `500ms`."""
    left = round(parse_text.duration(value) * 1e9)
    if left < 1_000_000_000:
        for unit, least in (("ms", 1_000_000), ("µs", 1_000), ("ns", 1)):
            if left >= least:
                return f"{scalars.stringified(left / least)}{unit}"
        return "0s"
    shown = ""
    for unit, least in _LONG_UNITS:
        if left >= least or shown:
            shown += f"{left // least}{unit}"
            left %= least
    seconds = f"{left / 1e9:.9f}".rstrip("0").rstrip(".")
    return f"{shown}{seconds}s"


def file_mode(value: Plain) -> str:
    """Return permission bits as an octal number with a leading zero."""
    return f"0{value if isinstance(value, int) else int(value, 8):o}"


def absolute(start: str, path: str, home: str) -> str:
    """Return an absolute path. Relative paths start at `start`."""
    if path.startswith("~"):
        return posixpath.normpath(posixpath.join(home, path[1:].lstrip("/")))
    return path if path.startswith("/") else posixpath.normpath(posixpath.join(start, path))


def unchanged(value: Plain) -> Plain:
    """Return a value of any kind, with dates as strings."""
    match value:
        case datetime():
            return scalars.timestamp(value)
        case float():
            return int(value) if value.is_integer() else value
        case list():
            return [unchanged(item) for item in value]
        case dict():
            return {key: unchanged(item) for key, item in value.items()}
        case _:
            return value
