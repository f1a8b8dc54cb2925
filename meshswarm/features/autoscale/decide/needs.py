"""Turn measures into the number of replicas that each target needs, and remember recent needs."""

import math
from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean

from attrs import Factory, evolve, frozen

from meshswarm.control.services.slots import is_cut_off
from meshswarm.model.autoscale import MAX_SCALED, Measures, Metric, Reading, Target, Usage
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.task import Task
from meshswarm.store.view import View

# --- what a service has at present ----------------------------------------------------------------


@frozen(kw_only=True)
class Supply:
    """The replicas of a service, by what they do."""

    replicas: int
    """How many the service should have."""
    serving: int
    unplaced: int = 0
    """How many wait for a node."""
    is_rolling_out: bool = False

    @property
    def starting(self) -> int:
        """Return how many replicas neither serve nor wait for a node."""
        return max(0, self.replicas - self.serving - self.unplaced)


def serving_tasks(view: View, service: Service) -> list[Task]:
    """Return the tasks that take load: live, healthy, and on a node that is not down."""
    return [
        task
        for task in view.tasks_of(service.id)
        if task.is_live and task.is_healthy and not is_cut_off(view, task)
    ]


def supply_of(view: View, service: Service) -> Supply:
    """Return the supply of a service."""
    rollout = view.rollouts.get(service.id)
    return Supply(
        replicas=service.spec.replicas,
        serving=len(serving_tasks(view, service)),
        unplaced=len(view.unplaced.get(service.id, ())),
        is_rolling_out=rollout is not None and rollout.is_under_way,
    )


# --- the level, the rise and the noise of a load --------------------------------------------------
# Loads are counted in replicas. Two straight lines are fitted by least squares in which old
# measures fade. The slow line is the estimate, since it averages more noise away. The fast line
# replaces it when the load changes its course, and both begin anew when the load jumps.

FAST_S, SLOW_S = 60.0, 400.0
"""The ages at which measures have faded to 1/e. The noise fades like the slow line."""

YOUNG_S = 20.0
"""For this long after a jump, nothing is expected of the load."""

MAX_NOISE = 0.2
"""The largest relative deviation that counts as noise. It bounds the spare replicas."""

JUMP_SHARE, JUMP_DEVIATIONS = 0.1, 4.0
"""A measure is a jump if it misses the fast line by this share, and by this many deviations."""

TURN_DEVIATIONS = 2.0
"""The load has changed its course if the lines are this many deviations apart."""

NOISE_S = 28.0
"""Measures within this time share their noise, so they are no separate evidence of a slope."""


@frozen(kw_only=True)
class Line:
    """The weighted sums of a fit. Each measure weighs as much as the time that it covers."""

    mean: float
    weight_s: float = 1.0
    mean_age_s: float = 0.0
    time_squares: float = 0.0
    products: float = 0.0

    def after(self, load: float, passed_s: float, fade_s: float) -> Line:
        """Return the line with one more measure, by Welford's update."""
        kept = math.exp(-passed_s / fade_s)
        weight_s, age_s = kept * self.weight_s, self.mean_age_s + passed_s
        share = passed_s / (weight_s + passed_s)
        return Line(
            mean=self.mean + share * (load - self.mean),
            weight_s=weight_s + passed_s,
            mean_age_s=(1 - share) * age_s,
            time_squares=kept * self.time_squares + weight_s * share * age_s**2,
            products=kept * self.products + weight_s * share * age_s * (load - self.mean),
        )

    def read(self, noise: float) -> tuple[float, float]:
        """Return the present level and the slope per second. The slope shrinks by as much as the
        noise could explain."""
        chance = NOISE_S * (noise * max(1.0, self.mean)) ** 2 * self.time_squares
        if self.products**2 <= chance:
            return self.mean, 0.0
        slope = self.products / self.time_squares * (1 - chance / self.products**2)
        return self.mean + slope * self.mean_age_s, slope


@frozen(kw_only=True)
class Trend:
    """The course of one load."""

    at_ms: int
    since_ms: int
    """The last jump."""
    fast: Line
    slow: Line
    noise: float = 0.0
    """The standard deviation of the measures from the fast line, as a share of the load."""

    @classmethod
    def begun(cls, load: float, now_ms: int, noise: float = 0.0) -> Trend:
        """Return the trend of a single measure."""
        line = Line(mean=load)
        return cls(at_ms=now_ms, since_ms=now_ms, fast=line, slow=line, noise=noise)

    def after(self, load: float, now_ms: int) -> Trend:
        """Return the trend with one more measure."""
        passed_s = (now_ms - self.at_ms) / 1_000
        if passed_s <= 0:
            return self
        level, slope = self.fast.read(self.noise)
        expected = level + slope * passed_s
        miss = abs(load - expected) / max(1.0, expected)
        jump = max(JUMP_SHARE, JUMP_DEVIATIONS * self.noise)
        kept = math.exp(-passed_s / SLOW_S)
        noise = min(MAX_NOISE, math.sqrt(kept * self.noise**2 + (1 - kept) * min(miss, jump) ** 2))
        if miss > jump:
            return Trend.begun(load, now_ms, noise)
        fast, slow = (
            self.fast.after(load, passed_s, FAST_S),
            self.slow.after(load, passed_s, SLOW_S),
        )
        level = fast.read(noise)[0]
        if abs(slow.read(noise)[0] - level) > TURN_DEVIATIONS * noise * max(1.0, level):
            slow = fast
        return Trend(at_ms=now_ms, since_ms=self.since_ms, fast=fast, slow=slow, noise=noise)

    @property
    def is_young(self) -> bool:
        """Return whether there are too few measures since the last jump for an estimate."""
        return self.at_ms - self.since_ms < 1_000 * YOUNG_S

    def ahead(self, seconds: float) -> float:
        """Return the load to expect after that time. A fall is never counted on."""
        level, slope = self.slow.read(self.noise)
        return max(0.0, level + max(0.0, slope) * seconds)


# --- the replicas that a target needs -------------------------------------------------------------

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


# --- the usage of cpu and memory, as percentages --------------------------------------------------

Sample = Mapping[str, Usage]
"""The usage of a service's serving tasks at one look, by task id."""

KEPT_SAMPLES = 3
"""The use of processors is the mean since the oldest of this many samples."""

CORE_NANO_CPUS = 1_000_000_000

SATURATED = 0.95
"""A task that uses this share of its limit can do no more. Without a limit, the same is assumed of
a task that is this close to exactly one core: it probably has a single thread."""


def cpu_reading(specs: Mapping[str, TaskSpec], samples: Sequence[Sample], why: str) -> Reading:
    """Return the mean percentage of the reservation, else of the limit, else of one core.

    `specs` has the serving tasks, and `samples` ends with the present one. `why` says why tasks are
    missing from it, if that is known. All tasks are measured over the same time: otherwise, load
    that has moved from an old task to a new one would count twice.
    """
    *earlier, present = samples
    same_tasks = (sample for sample in earlier if sample.keys() == present.keys())
    first = next(same_tasks, earlier[-1] if earlier else {})
    percents, shares = [], []
    for task_id in specs.keys() & present.keys() & first.keys():
        spec, before, now = specs[task_id], first[task_id], present[task_id]
        # A counter falls if a process has left the task. Its use is then unknown, not low.
        if now.at_ns > before.at_ns and now.cpu_ns >= before.cpu_ns:
            cores = (now.cpu_ns - before.cpu_ns) / (now.at_ns - before.at_ns)
            full = spec.reservations.nano_cpus or spec.limits.nano_cpus or CORE_NANO_CPUS
            percents.append(100 * cores * CORE_NANO_CPUS / full)
            share = cores * CORE_NANO_CPUS / (spec.limits.nano_cpus or CORE_NANO_CPUS)
            shares.append(share if spec.limits.nano_cpus else min(share, 2 - share))
    reading = _reading(percents, len(specs), why or "a task needs two measurements")
    return evolve(reading, is_saturated=bool(shares) and fmean(shares) >= SATURATED)


def memory_reading(specs: Mapping[str, TaskSpec], present: Sample, why: str) -> Reading:
    """Return the mean percentage of the reservation, else of the limit. See `cpu_reading`."""
    percents = []
    for task_id, spec in specs.items():
        full = spec.reservations.memory_bytes or spec.limits.memory_bytes
        if not full:  # the task has an earlier revision, or the service was rolled back
            why = "a task has no reservation or limit of memory"
        elif task_id in present:
            percents.append(100 * present[task_id].memory_bytes / full)
    return _reading(percents, len(specs), why or "a node could not measure its task")


def _reading(percents: Sequence[float], serving: int, why: str) -> Reading:
    if not percents:
        return Reading(missing=why if serving else "no task serves")
    lacking = serving - len(percents)
    missing = f"{lacking} of {serving} tasks are not measured: {why}" if lacking else ""
    return Reading(value=fmean(percents), tasks=len(percents), missing=missing)
