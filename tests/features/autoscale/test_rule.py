"""The rule by which replicas follow the load."""

import math
from datetime import UTC, datetime

import pytest
from attrs import evolve

from meshswarm.features.autoscale.decide.limits import limits_at
from meshswarm.features.autoscale.decide.needs import History, Supply
from meshswarm.features.autoscale.decide.rule import ScalingDecision, decide
from meshswarm.ids import ServiceId
from meshswarm.model.autoscale import (
    Autoscale,
    Measures,
    Metric,
    Period,
    Reading,
    Scaling,
    StepReason,
    Target,
)

MONDAY_MS = round(1_000 * datetime(2026, 1, 5, tzinfo=UTC).timestamp())
HOUR_MS = 3_600_000


def setting(low=1, high=100, **targets: float) -> Autoscale:
    wanted = tuple(Target(metric=Metric(name), value=value) for name, value in targets.items())
    return Autoscale(min=low, max=high, targets=wanted)


def measured(tasks=0, **values: float | None) -> Measures:
    readings = {Metric(name): Reading(value=value, tasks=tasks) for name, value in values.items()}
    return Measures(readings=readings)


class Service:
    """A service whose steps are carried out. Its tasks serve only when a test says so."""

    def __init__(self, autoscale: Autoscale, replicas: int, **supply) -> None:
        self.setting, self.row = autoscale, Scaling(service_id=ServiceId("s"))
        self.supply = Supply(**{"replicas": replicas, "serving": replicas, **supply})
        self.history, self.now_ms = History(), MONDAY_MS

    def watch(self, measures: Measures, seconds: int = 2) -> ScalingDecision:
        for _ in range(0, seconds, 2):
            self.now_ms += 2_000
            verdict, self.history = decide(
                self.setting, self.row, self.supply, measures, self.history, self.now_ms
            )
            if verdict.step:
                self.row = self.row.with_step(verdict.step, self.setting)
                serving = min(self.supply.serving, verdict.step.after)
                self.supply = evolve(self.supply, replicas=verdict.step.after, serving=serving)
        return verdict

    def start(self) -> None:
        self.supply = evolve(self.supply, serving=self.supply.replicas)

    @property
    def steps(self) -> list[int]:
        return [step.after for step in self.row.steps]


def test_the_largest_need_of_all_targets_counts():
    web = Service(setting(cpu=50, requests_per_s=10), 4)
    step = web.watch(measured(4, cpu=75, requests_per_s=81)).step
    assert step is not None
    assert (step.after, step.message) == (9, "requests_per_s 20.2, target 10")


@pytest.mark.parametrize(("cpu", "steps"), [(55, []), (45, []), (56, [23]), (44, [18])])
def test_a_measure_within_a_tenth_of_its_target_causes_no_step(cpu, steps):
    web = Service(setting(cpu=50), 20)
    web.watch(measured(20, cpu=cpu), 100)
    assert web.steps == steps


def test_steps_up_are_bounded_by_the_replicas_that_serve_and_by_the_maximum():
    web = Service(setting(high=50, requests_per_s=1), 1)
    for _ in range(4):
        verdict = web.watch(measured(requests_per_s=1_000), 20)
        web.start()
    assert web.steps == [5, 20, 50]
    assert verdict.waits == "the load needs 1000 replicas; the maximum is 50"


@pytest.mark.parametrize("measures", [measured(2, cpu=100), measured(latency_p95=9_000)])
def test_tasks_that_never_start_cause_no_runaway(measures):
    web = Service(setting(cpu=50, latency_p95=100), 2)
    web.watch(measures, 1_000)
    assert web.steps == [4]


@pytest.mark.parametrize(
    "cpu",
    [
        Reading(missing="n2 does not answer"),
        Reading(value=1, tasks=3),
        Reading(value=1, tasks=4, missing="n2 does not answer"),
        Reading(value=math.nan, tasks=4),
        Reading(value=-1, tasks=4),
    ],
)
def test_a_missing_or_incomplete_measure_allows_steps_up_only(cpu):
    web, lacking = Service(setting(0, cpu=50, connections=10), 4), {Metric.CPU: cpu}
    verdict = web.watch(measured(connections=0) | Measures(readings=lacking, idle_ms=10**7), 1_000)
    assert verdict.waits.endswith("no step down without measures")
    web.watch(measured(connections=80) | Measures(readings=lacking))
    assert web.steps == [8]


@pytest.mark.parametrize(
    ("supply", "waits"),
    [
        ({"serving": 2}, "2 of 4 replicas serve; the others are starting"),
        ({"is_rolling_out": True}, "a rollout is under way"),
    ],
)
def test_starting_tasks_and_rollouts_forbid_a_step_down(supply, waits):
    web = Service(setting(connections=10), 4, **supply)
    assert (web.watch(measured(connections=1), 1_000).waits, web.steps) == (waits, [])


def test_replicas_that_find_no_node_are_given_up_when_the_load_is_over():
    web = Service(setting(connections=10), 9, serving=2, unplaced=7)
    web.watch(measured(connections=1), 100)
    assert web.steps == [1]


def test_no_step_down_comes_within_the_window_even_with_a_new_leader():
    web = Service(setting(connections=10), 1)
    web.watch(measured(connections=40))
    web.start()
    web.history = History()
    verdict = web.watch(measured(connections=5), 298)
    assert (web.steps, verdict.waits) == ([4], "no step down for another 2 s (scale_down_after)")
    web.watch(measured(connections=5))
    assert web.steps == [4, 1]


def test_a_step_down_needs_a_quiet_time_that_was_seen_without_a_gap():
    web = Service(setting(connections=10), 4)
    web.watch(measured(connections=5), 20)
    web.watch(Measures(), 20)
    verdict = web.watch(measured(connections=5), 20)
    assert (web.steps, verdict.waits) == ([], "the load must stay low for another 12 s")


def test_a_rising_load_gets_its_replicas_before_it_exceeds_the_tolerance():
    web = Service(setting(requests_per_s=10), 10)
    for load in range(60, 106):
        web.watch(measured(requests_per_s=load))
    note = "the recent load needs 9.5 replicas and rises by 3.0 a minute"
    said = f"requests_per_s 9.5, target 10; {note}"
    assert [(step.after, step.message) for step in web.row.steps] == [(12, said)]


def test_a_noisy_load_keeps_capacity_for_its_peaks_until_it_calms_down():
    web = Service(setting(requests_per_s=10), 12)
    for _ in range(100):
        for load in (100, 112, 124, 112, 100, 88, 76, 88):
            web.watch(measured(requests_per_s=load))
        web.start()
    note = "the recent load needs 10.0 replicas and varies by 15%"
    waits = web.watch(measured(requests_per_s=100)).waits
    assert (web.steps, waits) == ([13], f"no step down: requests_per_s 7.69, target 10; {note}")
    web.watch(measured(requests_per_s=95), 1_200)
    assert web.supply.replicas == 10


@pytest.mark.parametrize(("target", "steps"), [(70, [10]), (40, [13]), (95, [])])
def test_saturated_tasks_ask_for_at_least_twice_their_number(target, steps):
    web = Service(setting(cpu=target), 5)
    web.watch(Measures(readings={Metric.CPU: Reading(value=100, tasks=5, is_saturated=True)}), 60)
    assert web.steps == steps


def test_a_low_latency_gives_up_a_quarter_of_the_replicas_at_a_time():
    web = Service(setting(latency_p95=200), 8)
    web.watch(measured(latency_p95=10), 600)
    assert web.steps == [6, 4, 3, 2, 1]


def test_after_a_step_down_was_undone_the_load_must_be_low_for_a_whole_window():
    web = Service(setting(connections=10), 4)
    web.watch(measured(connections=5), 100)
    for _ in range(5):
        web.watch(measured(connections=40), 20)
        web.start()
        web.watch(measured(connections=5), 200)
    assert web.steps == [1, 4]


def test_a_stuck_measure_causes_one_step_a_window():
    web = Service(setting(cpu=50), 2)
    for _ in range(20):
        verdict = web.watch(measured(web.supply.serving, cpu=80), 20)
        web.start()
    assert web.steps == [4, 7]
    assert "may be stuck" in verdict.waits


def test_an_idle_service_stops_and_a_waiting_request_starts_it_at_once():
    web = Service(setting(0, requests_per_s=10), 1)
    web.watch(measured(requests_per_s=0) | Measures(idle_ms=299_000), 600)
    assert web.steps == []
    web.watch(measured(requests_per_s=0) | Measures(idle_ms=300_000), 10)
    web.watch(Measures(waiting=1))
    web.watch(measured(requests_per_s=0) | Measures(idle_ms=400_000), 10)
    reasons = [(step.after, step.reason) for step in web.row.steps]
    assert reasons == [(0, StepReason.IDLE), (1, StepReason.WOKEN)]


def test_a_worker_stops_when_its_queue_stays_empty_and_starts_with_work():
    worker = Service(setting(0, command=10), 1)
    verdict = worker.watch(measured(command=0), 298)
    assert worker.steps == []
    assert verdict.waits == "the last replica stops after another 4 s without work (idle_after)"
    assert Service(setting(0, command=10), 1).watch(measured(command=1), 10).waits == ""
    worker.watch(measured(command=0), 10)
    worker.watch(measured(command=1))
    assert worker.steps == [0, 1]


def test_overlapping_periods_give_the_larger_limits():
    office = Period(cron="0 9 * * 1-5", timezone="Europe/Paris", duration_s=8 * 3_600, min=4)
    lunch = Period(cron="0 11 * * *", duration_s=3_600, min=12)
    night = Period(cron="0 22 * * *", duration_s=4 * 3_600, max=0)
    autoscale = evolve(setting(2, 10), schedule=(office, lunch, night))
    hours = {1: (0, 0), 2: (2, 10), 8: (4, 10), 11: (12, 12), 12: (4, 10), 16: (2, 10)}
    assert {hour: limits_at(autoscale, MONDAY_MS + hour * HOUR_MS) for hour in hours} == hours


def test_a_schedule_alone_raises_and_lowers_the_replicas():
    period = Period(cron="5 0 * * *", duration_s=600, min=4)
    web = Service(evolve(setting(), schedule=(period,)), 1)
    web.watch(Measures(), 400)
    web.start()
    web.watch(Measures(), 600)
    said = [(step.at_ms - MONDAY_MS, step.message) for step in web.row.steps]
    assert said == [(300_000, "the scheduled minimum is 4"), (900_000, "the minimum is 1")]


@pytest.mark.parametrize(
    ("seconds", "shown"), [(50, "50s"), (100, "100s"), (5_400, "90m"), (36_000, "10h")]
)
def test_a_period_shows_its_duration_in_a_whole_unit(seconds, shown):
    period = Period(cron="0 8 * * *", duration_s=seconds, min=4)
    assert str(period) == f"min 4 from `0 8 * * *` UTC for {shown}"


def test_replicas_that_find_no_node_are_the_reason_to_wait():
    web = Service(setting(connections=10), 6, serving=5, unplaced=1)
    assert web.watch(measured(connections=60)).waits == "5 of 6 replicas serve; 1 waits for a node"


def test_at_the_maximum_a_need_beyond_the_measure_has_its_reason():
    web = Service(setting(high=4, cpu=85), 4)
    full = Measures(readings={Metric.CPU: Reading(value=97, tasks=4, is_saturated=True)})
    assert web.watch(full).waits == (
        "the load needs 8 replicas; the maximum is 4; "
        "the tasks are saturated, so the load may be larger"
    )
