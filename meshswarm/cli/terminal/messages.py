"""Print messages to the person at the terminal, on stderr, so that stdout has only data."""

import io
import sys
import time
from collections.abc import Sequence
from typing import TextIO

from meshswarm.errors import MeshswarmError


def accept_any_text() -> None:
    """Replace characters that the terminal cannot encode, so that printing never fails.

    File names that are not valid text, which Python holds as surrogates, are printed byte for byte.
    """
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="surrogateescape" if is_unicode(stream) else "replace")


def is_unicode(stream: TextIO) -> bool:
    """Return whether every character can be written to `stream`."""
    return (stream.encoding or "").lower().replace("-", "").startswith("utf")


def say(text: str) -> None:
    """Print a line on stderr at once."""
    print(text, file=sys.stderr, flush=True)


def say_error(error: MeshswarmError) -> None:
    """Print the error, its details, its place, and the command that helps."""
    say(f"error: {error.message}")
    for detail in error.details:
        say(f"  - {detail}")
    if error.where:
        say(f"   at: {error.where}")
    if error.hint:
        say(f" hint: {error.hint}")


def seconds(duration_s: float) -> str:
    """Return a duration for a sentence: `0.82 s`, `12.3 s`."""
    return f"{duration_s:.2f} s" if duration_s < 10 else f"{duration_s:.1f} s"


def now_ms() -> int:
    """Return the time of this host's wall clock."""
    return time.time_ns() // 1_000_000


def age(since_ms: int, now_ms: int) -> str:
    """Return the time since then in its largest unit: `12s`, `5m`, `3h`, `2d`."""
    passed_s = max(0, now_ms - since_ms) // 1000
    for unit_s, unit in ((86_400, "d"), (3_600, "h"), (60, "m")):
        if passed_s >= unit_s:
            return f"{passed_s // unit_s}{unit}"
    return f"{passed_s}s"


def count(number: int, noun: str) -> str:
    """Return the number with its noun: `1 node`, `2 nodes`."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def listed(names: Sequence[str]) -> str:
    """Return `n1`, or `n1, n2 and n3`; an empty text without names."""
    return " and ".join(part for part in (", ".join(names[:-1]), *names[-1:]) if part)
