"""Compare the rule of autoscaling with that of Kubernetes, on the same simulated load traces.

    python3 tools/run.py bench autoscale_rule [--metric requests_per_s] [--start 60]

Nothing is timed, so the figures are the same on every machine.
"""

import argparse
import math
from collections import defaultdict, deque
from collections.abc import Iterable, Sequence
from statistics import fmean

from meshswarm.features.autoscale.decide.needs import Supply
from meshswarm.forecast.load_forecast import (
    LOOK_S,
    LoadTrace,
    Plant,
    ProductionRule,
    Sample,
    Score,
    play,
    traces,
)
from meshswarm.model.autoscale import Metric

POLICY_S = 15
TOLERANCE = 0.1

TIME_MARGIN, HOURS_MARGIN = 0.1, 0.02
"""A rule is better only if it saves this share of the under-provisioned time, or of the
replica-hours. The load itself needs most of the hours, so their margin is smaller."""


class KubernetesRule:
    """The HorizontalPodAutoscaler with its defaults.

    Source: "Horizontal Pod Autoscaling" in Kubernetes' documentation, the sections "Algorithm
    details" and "Default behavior".
    """

    def __init__(self, plant: Plant, period_s: int = 15, window_s: int = 300) -> None:
        self._plant, self._period_s = plant, period_s
        self._advice: deque[int] = deque(maxlen=window_s // period_s)
        self._earlier: deque[int] = deque(maxlen=POLICY_S)

    def __call__(self, second: int, supply: Supply, sample: Sample) -> int:
        """Return the number of replicas."""
        current = supply.replicas
        self._earlier.append(current)
        if second % self._period_s:
            return current
        desired = self._desired(current, sample)
        self._advice.append(desired)
        if desired > current:
            base = self._earlier[0]
            return max(current, min(desired, max(2 * base, base + 4), self._plant.max))
        return max(1, min(current, max(self._advice)))

    def _desired(self, current: int, sample: Sample) -> int:
        ratio, pods = sample.mean / self._plant.target, min(sample.tasks, current)
        if ratio > 1 and pods < current:  # pods that are not ready count with 0%
            ratio, pods = max(1.0, ratio * pods / current), current
        return current if abs(ratio - 1) <= TOLERANCE else math.ceil(ratio * pods)


def compared(
    played: Iterable[LoadTrace], plant: Plant, period_s: int = 15, window_s: int = 300
) -> dict[str, list[tuple[Score, Score]]]:
    """Return our scores and those of Kubernetes' rule, by the name of the trace."""
    scores: dict[str, list[tuple[Score, Score]]] = defaultdict(list)
    for trace in played:
        theirs = play(trace, plant, KubernetesRule(plant, period_s, window_s))
        scores[trace.name].append((play(trace, plant, ProductionRule(plant)), theirs))
    return scores


def means(scores: Sequence[Score]) -> tuple[float, float]:
    """Return the mean under-provisioned minutes and the mean replica-hours."""
    return fmean(score.short_s / 60 for score in scores), fmean(
        score.replica_hours for score in scores
    )


def better_in(ours: Sequence[Score], theirs: Sequence[Score]) -> str:
    """Return the figures in which the first scores are better by the margins."""
    (short, hours), (their_short, their_hours) = means(ours), means(theirs)
    is_quicker = short < (1 - TIME_MARGIN) * their_short
    is_cheaper = hours < (1 - HOURS_MARGIN) * their_hours
    return ("neither", "hours", "time", "both")[2 * is_quicker + is_cheaper]


def main() -> None:
    """Print a table with the means over the seeds."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--metric", choices=("cpu", "requests_per_s"), default="cpu")
    parser.add_argument("--seeds", type=int, default=5)
    parser.add_argument("--first-seed", type=int, default=100)
    parser.add_argument("--start", type=int, default=20, help="seconds until a replica serves")
    parser.add_argument("--hpa-period", type=int, default=15, help="seconds between its looks")
    parser.add_argument("--hpa-window", type=int, default=300, help="seconds before a step down")
    given = parser.parse_args()
    plant = Plant(metric=Metric(given.metric), start_s=given.start)
    seeds = range(given.first_seed, given.first_seed + given.seeds)
    played = [trace for seed in seeds for trace in traces(seed)]
    print(f"Each cell: meshswarm / HPA / HPA that looks every {LOOK_S} s.")
    print(f"Better: {TIME_MARGIN:.0%} less time, {HOURS_MARGIN:.0%} fewer replica-hours.\n")
    print("| Trace | Under-provisioned, min | Replica-hours | Steps | Better in | Turns |")
    print("| --- | --- | --- | --- | --- | --- |")
    for name, pairs in compared(played, plant, given.hpa_period, given.hpa_window).items():
        ours, theirs = zip(*pairs, strict=True)
        own = (trace for trace in played if trace.name == name)
        quick = [
            play(trace, plant, KubernetesRule(plant, LOOK_S, given.hpa_window)) for trace in own
        ]
        sides = (ours, theirs, quick)
        cells = (
            " / ".join(f"{means(side)[0]:.2f}" for side in sides),
            " / ".join(f"{means(side)[1]:.1f}" for side in sides),
            " / ".join(f"{fmean(len(score.steps) for score in side):.0f}" for side in sides),
            f"{better_in(ours, theirs)} / {better_in(ours, quick)}",
            str(max(network.most_turns(plant.setting.scale_down_after_s) for network in ours)),
        )
        print(f"| {name} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
