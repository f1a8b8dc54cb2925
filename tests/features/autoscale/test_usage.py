"""The usage of tasks as percentages."""

import pytest

from meshswarm.features.autoscale.decide.needs import cpu_reading, memory_reading
from meshswarm.model.autoscale import Reading, Usage
from meshswarm.model.resources import Resources
from tests.support.builders import task_spec

HALF = Resources(nano_cpus=500_000_000, memory_bytes=500)
DOUBLE = Resources(nano_cpus=2_000_000_000, memory_bytes=2_000)
PLAIN = task_spec()


def sample(at_s: int, **cpu_s: float) -> dict[str, Usage]:
    return {
        name: Usage(at_ns=at_s * 10**9, cpu_ns=round(used * 1e9), memory_bytes=250)
        for name, used in cpu_s.items()
    }


@pytest.mark.parametrize(
    ("fields", "percent"),
    [({"reservations": HALF, "limits": DOUBLE}, 50), ({"limits": DOUBLE}, 12.5), ({}, 25)],
)
def test_percentages_are_of_the_reservation_else_of_the_limit_else_of_a_core(fields, percent):
    specs, samples = {"a": task_spec(**fields)}, [sample(0, a=7), sample(2, a=7.5)]
    assert cpu_reading(specs, samples, "") == Reading(value=percent, tasks=1)
    without = Reading(missing="a task has no reservation or limit of memory")
    expected = Reading(value=percent, tasks=1) if fields else without
    assert memory_reading(specs, samples[-1], "") == expected


@pytest.mark.parametrize(
    ("fields", "cores", "is_saturated"),
    [
        ({"limits": HALF}, 0.49, True),
        ({"limits": DOUBLE}, 1.0, False),
        ({"reservations": HALF}, 0.5, False),
        ({"reservations": HALF}, 1.0, True),
        ({}, 1.5, False),
    ],
)
def test_tasks_are_saturated_at_their_limit_else_at_one_core(fields, cores, is_saturated):
    samples = [sample(0, a=0), sample(1, a=cores)]
    assert cpu_reading({"a": task_spec(**fields)}, samples, "").is_saturated == is_saturated


def test_cpu_is_the_mean_over_all_samples_while_the_tasks_stay_the_same():
    samples = [sample(0, a=0), sample(2, a=2), sample(4, a=2)]
    assert cpu_reading({"a": PLAIN}, samples, "") == Reading(value=50, tasks=1)


def test_load_that_moved_to_a_new_task_does_not_count_twice():
    samples = [sample(0, a=0), sample(2, a=2, b=0), sample(4, a=3, b=1)]
    assert cpu_reading({"a": PLAIN, "b": PLAIN}, samples, "") == Reading(value=50, tasks=2)


@pytest.mark.parametrize(
    ("before", "now"),
    [
        (sample(0, a=0), sample(2, a=1, b=0)),
        (sample(0, a=0, b=0), sample(2, a=1)),
        (sample(0, a=0, b=5), sample(2, a=1, b=4)),
        (sample(0, a=0) | sample(9, b=0), sample(2, a=1, b=0)),
    ],
    ids=["new", "silent", "counter fell", "clock fell"],
)
def test_a_task_without_a_rate_is_missing_and_not_idle(before, now):
    reading = cpu_reading({"a": PLAIN, "b": PLAIN}, [before, now], "why")
    assert reading == Reading(value=50, tasks=1, missing="1 of 2 tasks are not measured: why")


def test_without_tasks_or_an_earlier_sample_there_is_no_value():
    assert cpu_reading({}, [{}], "") == Reading(missing="no task serves")
    first = cpu_reading({"a": PLAIN}, [sample(0, a=1)], "")
    assert first == Reading(missing="a task needs two measurements")
