"""Parse times that people write: `10m` for ten minutes ago, or a date with its time."""

import re
from datetime import UTC, datetime, timedelta

import typer

from meshswarm.compose.attributes import parse_text
from meshswarm.compose.diagnostics import Unfit


def instant_of(text: str | None, now_ms: int, option: str) -> int | None:
    """Return the milliseconds of `90s` or `1h30m` ago, or of `2030-01-31T12:00:00Z`.

    `yesterday 14:00`, `today` and `14:00` work too. A time without a zone is in local time.
    Other texts raise a usage error.
    """
    if text is None:
        return None
    try:
        return now_ms - round(parse_text.duration(text) * 1_000)
    except Unfit:
        pass
    try:
        at = _recent(text, now_ms) or datetime.fromisoformat(text)
    except ValueError:
        message = f"{text!r} is neither a duration, as 10m, nor an instant, as {_example(now_ms)}"
        raise typer.BadParameter(message, param_hint=option) from None
    return round(at.timestamp() * 1_000)


def _recent(text: str, now_ms: int) -> datetime | None:
    """Read a time of today or yesterday. A time without a day lies in the last 24 hours."""
    found = re.fullmatch(r"(today|yesterday)? *(?:(\d?\d):(\d\d)(?::(\d\d))?)?", text.lower())
    if found is None or not any(found.groups()):
        return None
    now = datetime.fromtimestamp(now_ms / 1_000)  # noqa: DTZ006 -- yesterday's offset may differ
    hour, minute, second = (int(one or 0) for one in found.groups()[1:])
    at = now.replace(hour=hour, minute=minute, second=second, microsecond=0)
    return at - timedelta(days=found[1] == "yesterday" or (not found[1] and at > now))


def _example(now_ms: int) -> str:
    return datetime.fromtimestamp(now_ms / 1_000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
