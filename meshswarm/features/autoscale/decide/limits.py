"""Find the minimum and maximum that a schedule sets at an instant."""

from functools import lru_cache

from meshswarm.formats.cron import BadSchedule, check, fires_after
from meshswarm.model.autoscale import Autoscale, Period

MINUTE_MS = 60_000


def limits_at(setting: Autoscale, now_ms: int) -> tuple[int, int]:
    """Return the least and the most replicas. Of overlapping periods, the larger number counts."""
    active = [period for period in setting.schedule if is_active(period, now_ms)]
    lows = [period.min for period in active if period.min is not None]
    high = max((period.max for period in active if period.max is not None), default=setting.max)
    low = max(lows, default=min(setting.min, high))
    return low, max(low, high)


def is_active(period: Period, now_ms: int) -> bool:
    """Return whether the period has begun and not ended. One that cannot be read never is."""
    earliest_ms = now_ms - round(1_000 * period.duration_s)
    begin_ms = _first_after(period.cron, period.timezone, earliest_ms // MINUTE_MS)
    return begin_ms is not None and begin_ms <= now_ms


@lru_cache(maxsize=4_096)
def _first_after(cron: str, timezone: str, minute: int) -> int | None:
    try:
        check(cron, timezone)
    except BadSchedule:
        return None
    return next(fires_after(cron, timezone, minute * MINUTE_MS), None)
