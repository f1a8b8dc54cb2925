"""Decide the next step of one autoscaled service.

Each target needs `serving replicas x measured / target`, and the largest need counts. `outlook_of`
adds what the measure alone does not show. Steps up come at once and are bounded. Steps down wait
for the window after the last step up, for a quiet time, and for complete measures. So the steps
within any window change their direction at most once.
"""

from collections.abc import Mapping

from attrs import evolve, frozen

from meshswarm.features.autoscale.decide.limits import limits_at
from meshswarm.features.autoscale.decide.needs import History, Need, Supply, Trend, need_of, whole
from meshswarm.formats.wording import span
from meshswarm.ids import ServiceId
from meshswarm.model.autoscale import Autoscale, Measures, Metric, Scaling, Step, StepReason

STEP_FACTOR, STEP_REPLICAS = 4, 4
"""A step up ends at this many times the serving replicas, or at this many more if that is more."""

SETTLE_MS = 15_000
"""How long latency has to respond to a step up before it causes another one."""

QUIET_SHARE, QUIET_SHARE_WITH_TRENDS = 0.3, 0.1
"""The share of the window for which the load must have been low before a step down. It is shorter
if all targets have a trend, since their outlook leaves headroom for noise."""

CAREFUL_WINDOWS = 4
"""After a step down had to be undone, the load must be low for a full window. This lasts for this
many windows."""

SATURATED = 95.0
"""A percentage from which an unchanged measure is credible: the tasks are at their limit."""


@frozen(kw_only=True)
class ScalingDecision:
    """The result of one look at a service."""

    replicas: int
    serving: int
    min: int
    """The minimum at this time of the schedule."""
    max: int
    needs: tuple[Need, ...]
    wanted: int
    """The number of replicas that fits the present load, within the limits."""
    waits: str = ""
    """Why the service does not get what the load asks for; empty if it does."""
    step: Step | None = None


def decide(
    setting: Autoscale,
    row: Scaling,
    supply: Supply,
    measures: Measures,
    history: History,
    now_ms: int,
) -> tuple[ScalingDecision, History]:
    """Return the verdict, and the history for the next look."""
    look = _Look(setting, row, supply, measures, history, now_ms)
    return look.verdict(), look.history


class _Look:
    """The numbers of one look, and the cases of the rule."""

    def __init__(
        self,
        setting: Autoscale,
        row: Scaling,
        supply: Supply,
        measures: Measures,
        history: History,
        now_ms: int,
    ) -> None:
        self._setting, self._row, self._supply = setting, row, supply
        self._measures, self._now_ms = measures, now_ms
        self._window_ms = round(1_000 * setting.scale_down_after_s)
        self._low, self._high = limits_at(setting, now_ms)
        self._needs = tuple(need_of(target, measures, supply) for target in setting.targets)
        self._need = max((need.replicas or 0.0 for need in self._needs), default=0.0)
        self._lacking = next((need for need in self._needs if need.missing), None)
        trends = history.trends_with(self._needs, now_ms)
        outlooks = [outlook_of(n, trends.get(n.metric), supply.replicas) for n in self._needs]
        self._kept = max(outlooks, key=lambda outlook: outlook.replicas, default=None)
        urgent = (o for o in outlooks if o.is_high or (o.is_early and not self._is_stuck(o.need)))
        self._urgent = max(urgent, key=lambda outlook: outlook.replicas, default=None)
        self.history = self._remembered(history, trends)

    def _remembered(self, history: History, trends: Mapping[Metric, Trend]) -> History:
        now_ms, is_complete = self._now_ms, self._lacking is None
        external = (need for need in self._needs if need.metric.is_external)
        is_busy = history.busy_ms is None or any(n.replicas or n.missing for n in external)
        return History(
            peaks=history.peaks_with(
                self._kept.replicas if self._kept else 0, now_ms, self._window_ms
            )
            if is_complete
            else history.peaks,
            seen_ms=now_ms if is_complete else history.seen_ms,
            busy_ms=now_ms if is_busy else history.busy_ms,
            trends=trends,
        )

    def verdict(self) -> ScalingDecision:
        """Return the verdict of the first case that applies."""
        replicas, low, high = self._supply.replicas, self._low, self._high
        if not low <= replicas <= high:
            after, limit = (low, "minimum") if replicas < low else (high, "maximum")
            is_usual = after == (self._setting.min if replicas < low else self._setting.max)
            message = f"the {'' if is_usual else 'scheduled '}{limit} is {after}"
            return self._step(after, after, StepReason.LIMIT, message)
        if not replicas and self._measures.waiting and high:
            return self._step(1, 1, StepReason.WOKEN, f"waiting requests: {self._measures.waiting}")
        if self._urgent is not None:
            return self._up(self._urgent)
        if not replicas:
            return self._stay(0)
        idle_ms = 0 if low else self._idle_ms()
        left_ms = 1_000 * self._setting.idle_after_s - idle_ms
        if not low and left_ms <= 0:
            if self._supply.is_rolling_out:
                return self._stay(0, "a rollout is under way")
            return self._step(0, 0, StepReason.IDLE, f"idle for {span(idle_ms)}")
        if replicas == 1 and idle_ms > 0:
            when = f"after another {span(left_ms)} without work"
            return self._stay(1, f"the last replica stops {when} (idle_after)")
        return self._down()

    def _up(self, cause: Outlook) -> ScalingDecision:
        supply, asked = self._supply, cause.replicas
        wanted = min(asked, self._high)
        if wanted == supply.replicas:
            why = f"the load needs {asked} replicas; the maximum is {wanted}"
            return self._stay(wanted, f"{why}; {cause.note}" if cause.note else why)
        after = min(wanted, max(STEP_FACTOR * supply.serving, supply.serving + STEP_REPLICAS))
        if after <= supply.replicas:
            return self._stay(wanted, self._not_serving())
        if why := self._doubt(cause.need):
            return self._stay(wanted, why)
        return self._step(wanted, after, StepReason.LOAD, str(cause), cause.need)

    def _doubt(self, need: Need) -> str:
        """Return why the measure is no reason for a step up yet; empty if it is."""
        supply, since_ms = self._supply, self._now_ms - self._row.raised_at_ms
        if need.metric is Metric.LATENCY and supply.serving < supply.replicas:
            return self._not_serving()
        if need.metric is Metric.LATENCY and since_ms < SETTLE_MS:
            return "the latency has not had time to respond to the last step"
        if self._is_stuck(need) and since_ms < self._window_ms:
            return (
                f"{need.metric.value} has not changed at all since the last step, so it may be "
                f"stuck; the next step comes in {span(self._window_ms - since_ms)}"
            )
        return ""

    def _is_stuck(self, need: Need) -> bool:
        last = self._row.steps[-1] if self._row.steps else None
        if last is None or need.metric.is_total or need.measured is None:
            return False
        is_full = need.metric is Metric.CPU and need.measured >= SATURATED
        is_saturated = is_full or need.is_saturated
        return (last.metric, last.measured) == (need.metric, need.measured) and not is_saturated

    def _idle_ms(self) -> int:
        """Return for how long the service has surely had no work. A step up counts as work."""
        metrics = [need.metric for need in self._needs]
        times = [self._now_ms - self._row.raised_at_ms]
        if self._measures.idle_ms is not None:
            times.append(self._measures.idle_ms)
        elif not all(metric.is_external for metric in metrics):
            return 0
        if self._measures.idle_ms is None or any(metric.is_external for metric in metrics):
            times.append(self._now_ms - (self.history.busy_ms or 0))
        return 0 if self._measures.waiting or self._lacking else min(times)

    def _down(self) -> ScalingDecision:
        replicas, least = self._supply.replicas, max(1, self._low)
        if self._lacking is not None:
            lack = f"{self._lacking.metric.value}: {self._lacking.missing}"
            return self._stay(replicas, f"{lack}; no step down without measures")
        wanted = max(least, whole(self._need))
        if wanted >= replicas or self._need >= replicas * (1 - TOLERANCE):
            return self._stay(replicas, self._not_serving() if self._supply.unplaced else "")
        if why := self._hold():
            return self._stay(wanted, why)
        kept, quiet_ms = self._kept, self._quiet_ms()
        if kept is not None and kept.replicas >= replicas:
            return self._stay(replicas, f"no step down: {kept}")
        after = max(wanted, self.history.peak_since(self._now_ms - quiet_ms))
        if after >= replicas:
            left_ms = self.history.last_needed_ms(replicas) + quiet_ms - self._now_ms
            return self._stay(wanted, f"the load must stay low for another {span(left_ms)}")
        if kept is None:
            return self._step(wanted, after, StepReason.LIMIT, f"the minimum is {self._low}")
        return self._step(wanted, after, StepReason.LOAD, str(kept), kept.need)

    def _hold(self) -> str:
        """Return what forbids a step down, however low the load is; empty if nothing does."""
        if self._supply.is_rolling_out:
            return "a rollout is under way"
        if self._supply.starting:
            return self._not_serving()
        left_ms = self._row.raised_at_ms + self._window_ms - self._now_ms
        if self._row.raised_at_ms and left_ms > 0:
            return f"no step down for another {span(left_ms)} (scale_down_after)"
        return ""

    def _quiet_ms(self) -> int:
        reversed_ms = self._row.reversed_at_ms
        if reversed_ms and self._now_ms - reversed_ms < CAREFUL_WINDOWS * self._window_ms:
            return self._window_ms
        has_trends = all(need.metric.follows_load for need in self._needs)
        share = QUIET_SHARE_WITH_TRENDS if has_trends else QUIET_SHARE
        return max(1, round(share * self._window_ms))

    def _not_serving(self) -> str:
        supply = self._supply
        waiting = f"{supply.unplaced} wait{'s' * (supply.unplaced == 1)} for a node"
        what = waiting if supply.unplaced else "the others are starting"
        return f"{supply.serving} of {supply.replicas} replicas serve; {what}"

    def _stay(self, wanted: int, waits: str = "") -> ScalingDecision:
        return ScalingDecision(
            replicas=self._supply.replicas,
            serving=self._supply.serving,
            min=self._low,
            max=self._high,
            needs=self._needs,
            wanted=wanted,
            waits=waits,
        )

    def _step(
        self, wanted: int, after: int, reason: StepReason, message: str, cause: Need | None = None
    ) -> ScalingDecision:
        step = Step(
            number=self._row.next_number,
            at_ms=self._now_ms,
            before=self._supply.replicas,
            after=after,
            reason=reason,
            message=message,
            metric=cause.metric if cause else None,
            measured=cause.measured if cause else None,
            target=cause.target if cause else None,
        )
        return evolve(self._stay(wanted), step=step)


STATUS = "autoscale.status"
"""The call with which clients ask the leader. Its body is a list of services' ids, and its payload
a list of `Status`."""


@frozen(kw_only=True)
class Status:
    """The leader's last look at a service."""

    service_id: ServiceId
    verdict: ScalingDecision


# --- correcting a need for what one measure does not show -----------------------------------------
# A saturated cpu hides load, a rising load outgrows the replicas while new ones start, and a noisy
# load is sometimes above its mean. The constants were chosen with `forecast.load_forecast`.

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
