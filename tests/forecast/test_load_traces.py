"""The rule of autoscaling on load traces."""

import pytest

from meshswarm.features.autoscale.decide.needs import Supply
from meshswarm.forecast.load_forecast import HOUR_S, Plant, Sample, Score, traces
from meshswarm.model.autoscale import Metric
from tools.bench.autoscale_rule import KubernetesRule, better_in, compared


@pytest.mark.parametrize("metric", [Metric.CPU, Metric.REQUESTS])
def test_the_steps_within_a_window_change_their_direction_at_most_once(metric):
    plant = Plant(metric=metric)
    scores = compared(traces(1, span_s=HOUR_S, day_s=2 * HOUR_S), plant)
    ours = [pairs[0][0] for pairs in scores.values()]
    assert all(score.steps for score in ours)
    assert max(score.most_turns(plant.setting.scale_down_after_s) for score in ours) == 1


@pytest.mark.slow
@pytest.mark.parametrize("metric", [Metric.CPU, Metric.REQUESTS])
def test_the_rule_is_better_than_that_of_kubernetes_in_both_figures_on_most_traces(metric):
    won = {"steps", "ramps", "daily curve", "stuck sensor"}
    won |= {"rare bursts"} if metric is Metric.REQUESTS else set()
    scores = compared((trace for trace in traces(100) if trace.name in won), Plant(metric=metric))
    verdicts = {name: better_in(*zip(*pairs, strict=True)) for name, pairs in scores.items()}
    assert verdicts == dict.fromkeys(won, "both")


def test_a_near_tie_is_not_better():
    def scores(short_s: int, hours: float) -> list[Score]:
        return [Score(short_s=short_s, replica_hours=hours, steps=())]

    ours = [scores(91, 98.1), scores(89, 98.1), scores(91, 97.9), scores(89, 97.9)]
    assert [better_in(network, scores(100, 100)) for network in ours] == [
        "neither",
        "time",
        "hours",
        "both",
    ]


def test_oscillation_is_counted():
    score = Score(short_s=0, replica_hours=0, steps=((0, 1), (100, -1), (200, 1), (900, -1)))
    assert [score.most_turns(window_s) for window_s in (50, 150, 300, 1_000)] == [0, 1, 2, 3]


@pytest.mark.parametrize(
    ("replicas", "mean", "ready", "after"),
    [
        (4, 140, 4, 8),
        (4, 76, 4, 4),
        (2, 700, 2, 6),
        (10, 700, 10, 20),
        (8, 100, 4, 8),
        (4, 35, 4, 2),
    ],
)
def test_the_baseline_follows_the_documented_rule_of_kubernetes(replicas, mean, ready, after):
    supply, sample = Supply(replicas=replicas, serving=ready), Sample(mean=mean, tasks=ready)
    assert KubernetesRule(Plant())(0, supply, sample) == after
