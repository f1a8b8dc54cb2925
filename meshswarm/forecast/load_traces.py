"""Play load traces against a rule of autoscaling, second by second.

A service is a number of replicas that share the load evenly. A new replica serves after a delay.
The rule sees the load as a mean over some seconds, and late. Load is counted in replicas: 3.5 keeps
three and a half replicas fully busy.
"""

import math
import random
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise

from attrs import frozen

from meshswarm.features.autoscale.decide.needs import History
from meshswarm.features.autoscale.decide.outlook import TOLERANCE
from meshswarm.features.autoscale.decide.rule import decide
from meshswarm.features.autoscale.decide.supply import Supply
from meshswarm.features.autoscale.decide.usage import SATURATED
from meshswarm.forecast.shape import EPOCH_MS
from meshswarm.ids import ServiceId
from meshswarm.model.autoscale import Autoscale, Measures, Metric, Reading, Scaling, Target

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
