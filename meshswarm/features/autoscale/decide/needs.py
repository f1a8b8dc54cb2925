"""Turn measures into the number of replicas that each target needs, and remember recent needs."""

import math
from collections.abc import Iterable, Mapping

from attrs import Factory, frozen

from meshswarm.features.autoscale.decide.supply import Supply
from meshswarm.features.autoscale.decide.trend import Trend
from meshswarm.model.autoscale import MAX_SCALED, Measures, Metric, Reading, Target

GAP_MS = 15_000
"""After this long without complete measures, the load of that time counts as unknown."""

UNKNOWN = MAX_SCALED + 1
"""The need of a time without measures. It is more than any service has."""

MAX_LATENCY_RATIO = 2.0
"""Latency grows much faster than load, so it asks for at most this many times the replicas."""

MIN_LATENCY_RATIO = 0.75
"""A low latency does not show how much capacity is left, so it asks for at least this share of the
replicas, rounded down."""


@frozen(kw_only=True)
class Need:
    """The number of replicas that one target asks for, with its measure."""

    metric: Metric
    target: float
    measured: float | None = None
    """The value for one replica, comparable with `target`."""
    replicas: float | None = None
    """With this many replicas the measure would equal the target."""
    missing: str = ""
    """Why the measure is missing or incomplete."""
    is_saturated: bool = False
    """The tasks use all the cpu that they can, so `replicas` may be too few."""

    def __str__(self) -> str:
        measured = "not measured" if self.measured is None else self.metric.shown(self.measured)
        return f"{self.metric.value} {measured}, target {self.metric.shown(self.target)}"


def need_of(target: Target, measures: Measures, supply: Supply) -> Need:
    """Return what the target asks for.

    Only tasks that were measured count, so tasks that are still starting add nothing.
    """
    metric = target.metric
    reading = measures.readings.get(metric) or Reading(missing="not measured yet")
    value, missing = reading.number, reading.missing
    if value is None or (metric.is_of_tasks and not reading.tasks):
        return Need(metric=metric, target=target.value, missing=missing or "no usable number")
    ratio = value / target.value
    if metric.is_total:
        value, replicas = value / max(1, supply.serving), ratio
    elif metric.is_of_tasks:
        replicas = ratio * reading.tasks
        if reading.tasks < supply.serving and not missing:
            missing = f"only {reading.tasks} of {supply.serving} tasks are measured"
    else:
        replicas = min(ratio, MAX_LATENCY_RATIO) * supply.serving
        if value:
            replicas = max(replicas, math.floor(MIN_LATENCY_RATIO * supply.serving))
    return Need(
        metric=metric,
        target=target.value,
        measured=value,
        replicas=min(replicas, MAX_SCALED),
        missing=missing,
        is_saturated=reading.is_saturated,
    )


def whole(replicas: float) -> int:
    """Round up, but not for an error of floating-point arithmetic."""
    return math.ceil(replicas - 1e-9)


@frozen(kw_only=True)
class History:
    """The recent needs of a service, in the leader's memory.

    A new leader starts with an empty history. What it has not seen counts as unknown, and an
    unknown load allows no step down.
    """

    peaks: tuple[tuple[int, int], ...] = ()
    """Pairs of an instant and a need that no later one has reached, the oldest first."""
    seen_ms: int | None = None
    """The last look with complete measures."""
    busy_ms: int | None = None
    """The last look at which a command or query reported work, or nothing."""
    trends: Mapping[Metric, Trend] = Factory(dict)

    def trends_with(self, needs: Iterable[Need], now_ms: int) -> dict[Metric, Trend]:
        """Return the trends after a look. An incomplete measure adds nothing to its trend."""
        trends = {}
        for need in needs:
            trend = self.trends.get(need.metric)
            if trend is not None and abs(now_ms - trend.at_ms) > GAP_MS:
                trend = None
            if need.metric.follows_load and need.replicas is not None and not need.missing:
                load = need.replicas
                trend = trend.after(load, now_ms) if trend else Trend.begun(load, now_ms)
            if trend is not None:
                trends[need.metric] = trend
        return trends

    def peaks_with(self, need: int, now_ms: int, keep_ms: int) -> tuple[tuple[int, int], ...]:
        """Return the peaks of the last `keep_ms` after a look with complete measures."""
        if self.seen_ms is None or now_ms - self.seen_ms > GAP_MS:
            return ((now_ms - 1, UNKNOWN), (now_ms, need))
        kept = (peak for peak in self.peaks if peak[1] > need and peak[0] > now_ms - keep_ms)
        return (*kept, (now_ms, need))

    def peak_since(self, since_ms: int) -> int:
        """Return the largest need after that instant."""
        return next((need for at_ms, need in self.peaks if at_ms > since_ms), UNKNOWN)

    def last_needed_ms(self, replicas: int) -> int:
        """Return the last instant at which this many replicas were needed, or may have been."""
        return max((at_ms for at_ms, need in self.peaks if need >= replicas), default=0)
