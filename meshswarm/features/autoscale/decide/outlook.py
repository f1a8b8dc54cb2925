"""Correct the need of a target for what one measure does not show.

A saturated cpu hides load, a rising load outgrows the replicas while new ones start, and a noisy
load is sometimes above its mean. The constants were chosen with `forecast.load_traces`.
"""

from attrs import frozen

from meshswarm.features.autoscale.decide.needs import Need, whole
from meshswarm.features.autoscale.decide.trend import Trend

TOLERANCE = 0.1
"""A load within this share of its target causes no step."""

SATURATED_FACTOR = 2
"""Saturated tasks ask for at least this many times their number."""

EARLY_S, EARLY_DEVIATIONS = 30.0, 2.7
"""A step comes early if the load this far ahead, with this much noise, exceeds the tolerance."""

KEPT_S, KEPT_DEVIATIONS = 45.0, 3.0
"""A step leaves headroom for the load this far ahead, with this much noise. Both are larger than
for an early step, so that one step does not cause the next."""


@frozen(kw_only=True)
class Outlook:
    """The replicas that a target should get."""

    need: Need
    replicas: int
    is_high: bool = False
    """The measure asks for a step up."""
    is_early: bool = False
    """The trend asks for a step up."""
    note: str = ""
    """Why `replicas` is more than the measure needs."""

    def __str__(self) -> str:
        return f"{self.need}; {self.note}" if self.note else str(self.need)


def outlook_of(need: Need, trend: Trend | None, replicas: int) -> Outlook:
    """Return the outlook of a target for a service that has this many replicas."""
    load, bearable = need.replicas or 0.0, replicas * (1 + TOLERANCE) + 1e-9
    is_high, plain = load > bearable, whole(load)
    if need.is_saturated and need.measured and load > replicas:
        tasks = round(load * need.target / need.measured)
        if need.measured > need.target * (1 + TOLERANCE) and SATURATED_FACTOR * tasks > plain:
            note = "the tasks are saturated, so the load may be larger"
            return Outlook(need=need, replicas=SATURATED_FACTOR * tasks, is_high=True, note=note)
    if trend is None or trend.is_young or need.missing or need.is_saturated or not replicas:
        return Outlook(need=need, replicas=plain, is_high=is_high)
    ahead = trend.ahead(KEPT_S)
    kept = whole(ahead * max(1.0, (1 + KEPT_DEVIATIONS * trend.noise) / (1 + TOLERANCE)))
    return Outlook(
        need=need,
        replicas=max(kept, plain) if is_high else kept,
        is_high=is_high,
        is_early=trend.ahead(EARLY_S) * (1 + EARLY_DEVIATIONS * trend.noise) > bearable,
        note=_note(trend, kept) if kept > plain else "",
    )


def _note(trend: Trend, kept: int) -> str:
    level = trend.ahead(0)
    rise = trend.ahead(60) - level
    words = [f"the recent load needs {level:.1f} replicas"]
    if whole(level) < kept and rise >= 0.05:
        words.append(f"rises by {rise:.1f} a minute")
    if whole(level) < kept and trend.noise >= 0.005:
        words.append(f"varies by {trend.noise:.0%}")
    return ", ".join(words[:-1]) + (" and " if words[1:] else "") + words[-1]
