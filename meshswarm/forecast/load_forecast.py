"""Let the autoscaled services of a simulated cluster follow a load that a user describes.

Every measure grows in proportion to the load, and the replicas that serve share it evenly. Only the
memory of a task stays as it was measured.
"""

import math
import random
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import pairwise

from attrs import Factory, frozen

from meshswarm.features.autoscale.decide.needs import SATURATED, History, Supply, supply_of, whole
from meshswarm.features.autoscale.decide.rule import TOLERANCE, ScalingDecision, decide
from meshswarm.forecast.clock import Clock
from meshswarm.forecast.hosts import EPOCH_MS
from meshswarm.forecast.ideal import IdealManagers
from meshswarm.forecast.outage_log import OutageLog
from meshswarm.ids import ServiceId
from meshswarm.model.autoscale import Autoscale, Measures, Metric, Reading, Scaling, Target
from meshswarm.model.service import Service
from meshswarm.store.handlers.autoscale import scaling_of
from meshswarm.store.topics.pools import StepReplicas


@frozen(kw_only=True)
class LoadChange:
    """The load from an instant on: a multiple of the present one, or an amount of one metric."""

    at_ms: int
    value: float
    metric: Metric | None = None
    """None for a multiple. An amount is that of all replicas together."""
    service: str | None = None
    """None for all autoscaled services."""


@frozen(kw_only=True)
class Load:
    """The present measures, and what becomes of them."""

    changes: tuple[LoadChange, ...]
    """In the order of time."""
    present: Mapping[ServiceId, ScalingDecision] = Factory(dict)

    def amount(self, service: Service, metric: Metric, at_ms: int) -> float | None:
        """Return the sum of the measure over all replicas; None if it is not known.

        For memory, return the measure of one task.
        """
        factor = 1.0
        for change in reversed(self.changes):
            if change.at_ms <= at_ms and change.service in (None, service.spec.name):
                if change.metric is metric:
                    return change.value
                if change.metric is None:
                    factor = change.value
                    break
        verdict = self.present.get(service.id)
        for need in verdict.needs if verdict else ():
            if verdict and need.metric is metric and need.measured is not None:
                share = 1 if metric is Metric.MEMORY else factor * max(1, verdict.serving)
                return need.measured * share
        return None


class SimulatedAutoscaler:
    """Takes the steps of the production rule in the simulated cluster."""

    def __init__(self, load: Load, ideal: IdealManagers, clock: Clock, log: OutageLog) -> None:
        self._load, self._ideal, self._clock, self._log = load, ideal, clock, log
        self._began_ms = clock.now_ms
        self._histories: dict[ServiceId, History] = {}
        self._busy_ms: dict[ServiceId, int] = {}
        self._reported: dict[ServiceId, str] = {}
        self._reasons: dict[ServiceId, Counter[str]] = {}
        """For each service, at how many looks each reason for too few replicas held."""

    def look(self) -> None:
        """Look at all autoscaled services now, and again and again."""
        if not self._ideal.has_leader:
            self._histories.clear()
        for service in self._ideal.view.sorted_services() if self._ideal.has_leader else ():
            if service.spec.autoscale is not None:
                self._look_at(service, service.spec.autoscale)
        self._clock.after(1_000 * LOOK_S, self.look)

    def _look_at(self, service: Service, setting: Autoscale) -> None:
        view = self._ideal.view
        supply = supply_of(view, service)
        verdict, self._histories[service.id] = decide(
            setting,
            scaling_of(view, service),
            supply,
            self._measures(service, setting, supply.serving),
            self._histories.get(service.id, History()),
            self._ideal.log_time_ms(),
        )
        self._note_need(service, verdict, supply)
        if (step := verdict.step) is not None:
            self._tell(service, f"scales from {step.before} to {step.after}: {step.message}")
            self._ideal.submit(
                StepReplicas(service_id=service.id, service_version=service.version, step=step)
            )
        elif supply.unplaced and not supply.starting:
            unplaced = f"{supply.unplaced} of {supply.replicas} replicas find no node"
            self._tell(
                service, f"{unplaced}; the load needs {max(verdict.wanted, _needed(verdict))}"
            )
        elif supply.replicas == verdict.max < (needed := _needed(verdict)):
            self._tell(service, f"stays at its maximum of {verdict.max}; the load needs {needed}")

    def _note_need(self, service: Service, verdict: ScalingDecision, supply: Supply) -> None:
        """Let the service's meter count the time in which the load needs more replicas."""
        meter = self._log.meters[service.id]
        meter.needed = _needed(verdict)
        meter.note(self._log.now_ms())
        reasons = self._reasons.setdefault(service.id, Counter())
        if meter.too_few.since_ms is not None:
            meter.reason = _why_too_few(verdict, supply)
            reasons[meter.reason] += 1
        elif reasons:
            meter.reason = reasons.most_common(1)[0][0]

    def _tell(self, service: Service, message: str) -> None:
        if self._reported.get(service.id) != message:
            self._reported[service.id] = message
            self._log.add("autoscale", message, service=service.spec.name)

    def _measures(self, service: Service, setting: Autoscale, serving: int) -> Measures:
        at_ms = self._clock.now_ms - self._began_ms
        readings: dict[Metric, Reading] = {}
        for metric in (target.metric for target in setting.targets):
            value = self._load.amount(service, metric, at_ms)
            if value is not None and not metric.is_total and metric is not Metric.MEMORY:
                value /= max(1, serving)
            readings[metric] = Reading(value=value, tasks=serving)
        counted = [r for m, r in readings.items() if m.is_total and not m.is_external]
        if any(reading.value != 0 for reading in counted):
            self._busy_ms[service.id] = at_ms
        idle_ms = at_ms - self._busy_ms.get(service.id, 0) if counted else None
        return Measures(readings=readings, idle_ms=idle_ms)


def _needed(verdict: ScalingDecision) -> int:
    """Return the replicas that the load needs; 0 if the serving ones are within the tolerance."""
    need = max((need.replicas or 0.0 for need in verdict.needs), default=0.0)
    return whole(need) if need > verdict.serving * (1 + TOLERANCE) + 1e-9 else 0


def _why_too_few(verdict: ScalingDecision, supply: Supply) -> str:
    reasons = []
    if (needed := _needed(verdict)) > verdict.max:
        reasons.append(f"the load needs {needed} replicas, but its maximum is {verdict.max}")
    if supply.unplaced:
        reasons.append(f"{supply.unplaced} of {supply.replicas} replicas find no node")
    return "; ".join(reasons) or "new replicas take time to be added and to start"


# --- playing load traces against a rule of autoscaling, second by second --------------------------
# A service is a number of replicas that share the load evenly. A new replica serves after a delay.
# The rule sees the load as a mean over some seconds, and late. Load is counted in replicas: 3.5
# keeps three and a half replicas fully busy.


HOUR_S, DAY_S = 3_600, 86_400

LOOK_S = 2
"""The time between two looks of the production rule, as on a leader."""


@frozen(kw_only=True)
class Plant:
    """The assumptions about the service, whichever rule scales it."""

    metric: Metric = Metric.CPU
    """CPU, which shows no load beyond 100%, or REQUESTS, of which a replica serves 100 a second."""
    target: float = 70.0
    max: int = 100
    start_s: int = 20
    """The time from a step up until the new replicas serve."""
    mean_s: int = 5
    lag_s: int = 5
    """The age of a measure when the rule sees it."""

    @property
    def setting(self) -> Autoscale:
        """Return the setting for this service, with the default window."""
        return Autoscale(max=self.max, targets=(Target(metric=self.metric, value=self.target),))


@frozen(kw_only=True)
class LoadTrace:
    """The load of each second."""

    name: str
    loads: Sequence[float]
    stuck: range = range(0)
    """The seconds in which the sensor repeats its last value."""


@frozen(kw_only=True)
class Sample:
    """A measure: the mean load of `tasks` replicas, in percent."""

    mean: float
    tasks: int


Rule = Callable[[int, Supply, Sample], int]
"""A scaling rule: it maps the time in seconds, the supply and the last sample to replicas."""


@frozen(kw_only=True)
class Score:
    """The result of running a scaling rule on a trace of load."""

    short_s: int
    """Under-provisioned time: the load of a replica was above the target and its tolerance."""
    replica_hours: float
    steps: tuple[tuple[int, int], ...]
    """For each scaling step, its time in seconds and the number of replicas added or removed."""

    def most_turns(self, window_s: float) -> int:
        """Return the largest number of turns between scaling up and down in any `window_s`."""
        turns = [(a[0], b[0]) for a, b in pairwise(self.steps) if (a[1] > 0) != (b[1] > 0)]
        within = (
            sum(first <= begin and end < first + window_s for begin, end in turns)
            for first, _ in turns
        )
        return max(within, default=0)


class ProductionRule:
    """The rule of `features.autoscale.decide`, with the row that the store would keep."""

    def __init__(self, plant: Plant) -> None:
        self._metric, self._setting = plant.metric, plant.setting
        self._row, self._history = Scaling(service_id=ServiceId("trace")), History()

    def __call__(self, second: int, supply: Supply, sample: Sample) -> int:
        """Return the number of replicas."""
        if second % LOOK_S:
            return supply.replicas
        value = sample.mean * (sample.tasks if self._metric.is_total else 1)
        is_saturated = self._metric is Metric.CPU and sample.mean >= 100 * SATURATED
        reading = Reading(value=value, tasks=sample.tasks, is_saturated=is_saturated)
        measures = Measures(readings={self._metric: reading})
        verdict, self._history = decide(
            self._setting, self._row, supply, measures, self._history, EPOCH_MS + 1_000 * second
        )
        if verdict.step is None:
            return supply.replicas
        self._row = self._row.with_step(verdict.step, self._setting)
        return verdict.step.after


def play(trace: LoadTrace, plant: Plant, rule: Rule) -> Score:
    """Return the rule's score. The service begins with the replicas that its first load needs."""
    serving = replicas = math.ceil(100 * trace.loads[0] / plant.target)
    ready_at: deque[int] = deque()
    used: deque[float] = deque(maxlen=plant.mean_s)
    samples: deque[Sample] = deque(maxlen=plant.lag_s + 1)
    short_s = replica_s = 0
    steps: list[tuple[int, int]] = []
    for second, load in enumerate(trace.loads):
        while ready_at and ready_at[0] <= second:
            ready_at.popleft()
        serving = replicas - len(ready_at)
        short_s += 100 * load / serving > plant.target * (1 + TOLERANCE)
        replica_s += replicas
        used.append(load if plant.metric.is_total else min(load, serving))
        mean = 100 * sum(used) / len(used) / serving
        samples.append(
            Sample(mean=samples[-1].mean if second in trace.stuck else mean, tasks=serving)
        )
        change = rule(second, Supply(replicas=replicas, serving=serving), samples[0]) - replicas
        if change:
            steps.append((second, change))
            replicas += change
            ready_at.extend([second + plant.start_s] * change)
            for _ in range(min(-change, len(ready_at))):
                ready_at.pop()
    return Score(short_s=short_s, replica_hours=replica_s / HOUR_S, steps=tuple(steps))


def traces(seed: int, span_s: int = 4 * HOUR_S, day_s: int = DAY_S) -> Iterator[LoadTrace]:
    """Yield one trace of each kind. The seed sets levels, times and noise."""
    rng = random.Random(seed)
    yield LoadTrace(name="steps", loads=_noisy(rng, _steps(rng, span_s), 0.02))
    ramps = [2 + 18 * abs((second / 1_200 + 1) % 2 - 1) for second in range(span_s)]
    yield LoadTrace(name="ramps", loads=_noisy(rng, ramps, 0.02))
    day = [11 - 9 * math.cos(2 * math.pi * second / day_s) for second in range(day_s)]
    yield LoadTrace(name="daily curve", loads=_noisy(rng, day, 0.05))
    yield LoadTrace(name="rare bursts", loads=_noisy(rng, _bursts(rng, span_s, 900), 0.02))
    yield LoadTrace(name="frequent bursts", loads=_noisy(rng, _bursts(rng, span_s, 180), 0.02))
    yield LoadTrace(name="noise", loads=_noisy(rng, [8.0] * span_s, 0.2))
    middle = span_s // 2
    raised = [4.0 if second < middle else 5.5 for second in range(span_s)]
    stuck = range(middle + 10, middle + 910)
    yield LoadTrace(name="stuck sensor", loads=_noisy(rng, raised, 0.02), stuck=stuck)


def _steps(rng: random.Random, span_s: int) -> list[float]:
    """Return levels from 2 to 20 that last 5 to 20 minutes."""
    loads: list[float] = []
    while len(loads) < span_s:
        loads += [rng.uniform(2, 20)] * rng.randint(300, 1_200)
    return loads[:span_s]


def _bursts(rng: random.Random, span_s: int, pause_s: int) -> list[float]:
    """Return a load of 3 with bursts of 6 to 15 that last 30 s to 3 minutes."""
    loads: list[float] = []
    while len(loads) < span_s:
        loads += [3.0] * rng.randint(pause_s // 2, 3 * pause_s // 2)
        loads += [rng.uniform(6, 15)] * rng.randint(30, 180)
    return loads[:span_s]


def _noisy(rng: random.Random, loads: Sequence[float], deviation: float) -> list[float]:
    """Return the loads with noise of this relative deviation, which fades within about 20 s."""
    kept, noise, noisy = math.exp(-1 / 20), 0.0, []
    for load in loads:
        noise = kept * noise + rng.gauss(0, deviation * math.sqrt(1 - kept**2))
        noisy.append(load * max(0.05, 1 + noise))
    return noisy
