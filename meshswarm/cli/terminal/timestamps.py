"""Parse times that people write: `10m` for ten minutes ago, or a date with its time."""

from datetime import UTC, datetime

import typer

from meshswarm.compose.attributes import parse_text
from meshswarm.compose.diagnostics import Unfit


def instant_of(text: str | None, now_ms: int, option: str) -> int | None:
    """Return the milliseconds of `90s` or `1h30m` ago, or of `2030-01-31T12:00:00Z`.

    A date without a zone is in local time. Other texts raise a usage error.
    """
    if text is None:
        return None
    try:
        return now_ms - round(parse_text.duration(text) * 1_000)
    except Unfit:
        pass
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        message = f"{text!r} is neither a duration, as 10m, nor an instant, as {_example(now_ms)}"
        raise typer.BadParameter(message, param_hint=option) from None
    return round(at.timestamp() * 1_000)


def _example(now_ms: int) -> str:
    return datetime.fromtimestamp(now_ms / 1_000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
