"""Compute when a cron expression fires: instants in milliseconds, by the clock of a time zone.

The grammar and the rules for daylight saving time are those of cronsim, and so of Debian. A time in
an hour that is skipped fires right after that hour. A fixed hour that comes twice fires once. The
time zones are those of the host's tz database or of the package tzdata. Two hosts may differ in
them, so the leader records each instant that it computes.
"""

from collections.abc import Iterator
from datetime import UTC, datetime
from functools import lru_cache
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

MAX_ZONE = 100
"""The maximum number of characters in the name of a time zone."""


class BadSchedule(ValueError):
    """The cron expression or the time zone is not valid. The message says why."""


def check(cron: str, timezone: str) -> None:
    """Raise `BadSchedule` unless these are five fields that fire some day, in a known time zone."""
    if len(cron.split()) != 5:
        raise BadSchedule("has five fields: minute, hour, day of the month, month, day of the week")
    zone = zone_named(timezone)
    try:
        first = next(CronSim(cron, datetime(2024, 1, 1, tzinfo=zone)), None)
    except CronSimError as error:
        raise BadSchedule(f"{_small(str(error))} in `{cron:.80}`") from error
    if first is None:
        raise BadSchedule(f"`{cron:.80}` never starts a run")


def fires_after(cron: str, timezone: str, after_ms: int) -> Iterator[int]:
    """Yield the instants after `after_ms` at which `cron` fires, for at most fifty years."""
    after = datetime.fromtimestamp(after_ms // 1_000, UTC).astimezone(zone_named(timezone))
    for at in CronSim(cron, after):
        at_ms = round(at.timestamp()) * 1_000
        if at_ms > after_ms:
            yield at_ms


@lru_cache(maxsize=256)
def zone_named(name: str) -> ZoneInfo:
    """Return the time zone with that IANA name; raises `BadSchedule` if there is none."""
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise BadSchedule(
            f"there is no time zone `{name[:MAX_ZONE]}`; write one like Europe/Paris, or UTC"
        ) from error


def _small(text: str) -> str:
    return text[:1].lower() + text[1:]
