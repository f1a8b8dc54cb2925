"""Parse times that people write: `10m` for ten minutes ago, or a date with its time."""

import re
from datetime import UTC, datetime, time, timedelta

import typer

from meshswarm.cli.terminal.messages import say
from meshswarm.compose.attributes import parse_text
from meshswarm.compose.diagnostics import Unfit
from meshswarm.formats.wording import utc_time


def instant_of(text: str | None, now_ms: int, option: str) -> int | None:
    """Return the milliseconds of `90s` or `1h30m` ago, or of `2030-01-31T12:00:00Z`.

    `yesterday 14:00`, `today` and `14:00` work too. A time without an offset is in UTC, as all
    printed times are. Other texts raise a usage error.
    """
    if text is None:
        return None
    try:
        return now_ms - round(parse_text.duration(text) * 1_000)
    except Unfit:
        pass
    zoned = re.sub(r"(?i) ?(UTC|Z)$", "Z", text)
    try:
        at = _recent(zoned, now_ms) or datetime.fromisoformat(zoned)
        in_zone = at.replace(tzinfo=at.tzinfo or UTC)
        at_ms, here = round(in_zone.timestamp() * 1_000), in_zone.astimezone()
    except ValueError, OverflowError:
        message = f"{text!r} is neither a duration, as 10m, nor an instant, as {_example(now_ms)}"
        raise typer.BadParameter(message, param_hint=option) from None
    if at.tzinfo is None and here.utcoffset():
        say(f"{option} means {utc_time(at_ms, with_seconds=True)}, which is {here:%H:%M %Z} here")
    return at_ms


def _recent(text: str, now_ms: int) -> datetime | None:
    """Read a time of today or yesterday. A time without a day lies in the last 24 hours."""
    found = re.fullmatch(r"(today|yesterday)? *(?:(\d?\d)(:\d\d\S*))?", text.lower())
    if found is None or not any(found.groups()):
        return None
    clock = time.fromisoformat(f"{found[2]:0>2}{found[3].upper()}") if found[2] else time()
    now = datetime.fromtimestamp(now_ms / 1_000, clock.tzinfo or UTC)
    is_past = found[1] == "yesterday" or (not found[1] and clock.replace(tzinfo=None) > now.time())
    return datetime.combine(now.date() - timedelta(days=is_past), clock)


def _example(now_ms: int) -> str:
    return datetime.fromtimestamp(now_ms / 1_000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
