"""Put numbers, sizes, durations and lists into words, and make others' text safe to show."""

import re
from collections.abc import Sequence
from datetime import UTC, datetime


def count(number: int, noun: str) -> str:
    """Return the number with its noun: `1 node`, `2 nodes`."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def listed(names: Sequence[str], last: str = " and ", *, most: int | None = None) -> str:
    """Return `n1`, or `n1, n2 and n3`; an empty text without names.

    `last` stands before the last name. Names beyond `most` are counted: `n1, n2 and 5 more`.
    """
    if most is not None and len(names) > most:
        return f"{', '.join(names[:most])} and {len(names) - most} more"
    return last.join(part for part in (", ".join(names[:-1]), *names[-1:]) if part)


def first_few(names: Sequence[str], most: int) -> str:
    """Return `n1, n2`, or `n1, n2 and 5 more` if there are more than `most` names.

    The errors of log commands contain this text, so it must never change.
    """
    return listed(names, ", ", most=most)


def size(count: object, *, in_mb: bool = False) -> str:
    """Return a number of bytes: `812 B`, `4.2 MiB`, `310 GiB`.

    `in_mb` always gives decimal megabytes, `4.4 MB`, in which container engines measure images.
    """
    assert isinstance(count, int), f"a number of bytes, not {count!r}"
    if in_mb:
        return f"{count / 1e6:.1f} MB"
    amount, unit = float(count), "B"
    for larger in ("KiB", "MiB", "GiB", "TiB"):
        if amount < 1_024:
            break
        amount, unit = amount / 1_024, larger
    return f"{amount:.0f} {unit}" if unit == "B" or amount >= 100 else f"{amount:.1f} {unit}"


def span(ms: float, *, short: bool = False) -> str:
    """Return a duration in at most two units: `0.25 s`, `1.5 s`, `95 s`, `2 h 5 min`, `3 d 4 h`.

    `short` gives the form for timelines, without spaces: `0.8s`, `42.0s`, `3m05s`, `2h`.
    """
    ms = max(0, ms)
    if short:
        return _short_span(int(ms))
    if ms < 10_000:
        return f"{round(ms / 1_000, 2 if ms < 1_000 else 1):g} s"
    whole_s = round(ms / 1_000)
    if whole_s < 120:
        return f"{whole_s} s"
    minutes, hours = whole_s // 60, whole_s // 3_600
    if minutes < 120:
        return _two_units(minutes, "min", whole_s % 60, "s")
    if hours < 48:
        return _two_units(hours, "h", minutes % 60, "min")
    return _two_units(hours // 24, "d", hours % 24, "h")


def seconds(duration_s: float) -> str:
    """Return the `span` of a duration that is given in seconds."""
    return span(1_000 * duration_s)


def utc_time(at_ms: int, *, with_seconds: bool = False) -> str:
    """Return a time such as `2030-01-31 04:00 UTC`. All times are printed and read in that zone."""
    at = datetime.fromtimestamp(at_ms // 1_000, UTC)
    return f"{at:%F %T} UTC" if with_seconds else f"{at:%F %R} UTC"


def age(since_ms: int, now_ms: int) -> str:
    """Return the time since `since_ms` in its largest unit, for a column: `12s`, `5m`, `2d`."""
    passed_s = max(0, now_ms - since_ms) // 1_000
    for unit_s, unit in ((86_400, "d"), (3_600, "h"), (60, "m")):
        if passed_s >= unit_s:
            return f"{passed_s // unit_s}{unit}"
    return f"{passed_s}s"


def _two_units(large: int, unit: str, small: int, smaller: str) -> str:
    return f"{large} {unit} {small} {smaller}" if small else f"{large} {unit}"


def _short_span(ms: int) -> str:
    if ms < 60_000:
        return f"{ms / 1_000:.1f}s"
    minutes, left_s = divmod(ms // 1_000, 60)
    if minutes < 60:
        return f"{minutes}m{left_s:02}s" if left_s else f"{minutes}m"
    hours, minutes = divmod(minutes, 60)
    return f"{hours}h{minutes:02}m" if minutes else f"{hours}h"


# --- text that containers, hosts or other users have written --------------------------------------
# A terminal obeys the control characters in such text: they can set its title, hide or forge lines,
# or write to the clipboard.


_CONTROLS = re.compile(
    r"(?:\x1b\[|\x9b)[0-?]*[ -/]*[@-~]"  # colours and cursor movements (ECMA-48)
    r"|(?:\x1b\]|\x9d)[0-9]*;?|\x1b\\"  # the frame of a command; its text stays readable
    r"|\r(?=\n)|[\x00-\x08\x0e-\x1f\x7f-\x84\x86-\x9f]"
    r"|[\u202a-\u202e\u2066-\u2069]"  # these reverse the direction of the following text
)
_BREAKS = re.compile(r"[\r\v\f\x85\u2028\u2029]")


def plain_text(text: str) -> str:
    """Return the text without escape sequences and control characters. Newlines and tabs stay."""
    return text if text.isprintable() else _BREAKS.sub(" ", _CONTROLS.sub("", text))


def plain_line(text: str) -> str:
    """Return the text as one line without control characters, with single spaces between words."""
    return " ".join(plain_text(text).split())
