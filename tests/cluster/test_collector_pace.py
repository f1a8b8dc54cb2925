"""No run of the garbage collector inspects many objects."""

import asyncio
import gc
import weakref

import pytest

from meshswarm.cluster import collector_pace
from meshswarm.cluster.collector_pace import (
    EVERY_S,
    HURRIED_RUNS,
    HURRIED_S,
    LONG_S,
    MIDDLE,
    OLDEST,
    CollectorPace,
)


class Runs:
    """Reports runs of a given length to a `CollectorPace`, and counts its exclusions."""

    def __init__(self):
        self.now, self.freezes = 0.0, 0
        self.pace = CollectorPace(lambda: self.now)

    def take(self, generation, seconds):
        self.pace.note("start", {"generation": generation})
        self.now += seconds
        self.pace.note("stop", {"generation": generation})

    def freeze(self):
        self.freezes += 1


@pytest.fixture
def runs(monkeypatch):
    runs = Runs()
    monkeypatch.setattr(gc, "freeze", runs.freeze)
    return runs


@pytest.mark.parametrize("generation", [0, MIDDLE, OLDEST])
def test_only_the_survivors_of_a_long_run_are_excluded(runs, generation):
    for _ in range(10):
        runs.take(generation, LONG_S / 2)
    assert runs.freezes == 0
    runs.take(generation, 2 * LONG_S)
    assert runs.freezes == 1
    assert runs.pace.generation() == MIDDLE


def test_a_full_run_follows_before_many_objects_have_become_old(runs):
    runs.take(MIDDLE, 0.6 * LONG_S)
    assert runs.pace.generation() == MIDDLE
    runs.take(MIDDLE, 0.6 * LONG_S)
    assert runs.pace.generation() == OLDEST
    runs.take(OLDEST, 0.1 * LONG_S)
    assert runs.pace.generation() == MIDDLE


def test_runs_come_sooner_for_a_while_after_a_long_one(runs):
    assert runs.pace.pause_s() == EVERY_S
    runs.take(MIDDLE, LONG_S)
    for _ in range(HURRIED_RUNS):
        assert runs.pace.pause_s() == HURRIED_S
        runs.take(MIDDLE, LONG_S / 10)
    assert runs.pace.pause_s() == EVERY_S


class Cycle:
    def __init__(self):
        self.itself = self


async def test_the_clock_starts_runs_while_python_starts_none(runs, monkeypatch):
    monkeypatch.setattr(collector_pace, "EVERY_S", 0)
    gc.disable()
    try:
        async with asyncio.TaskGroup() as group:
            running = group.create_task(runs.pace.run())
            garbage = weakref.ref(Cycle())
            for _ in range(5):
                await asyncio.sleep(0)
            assert runs.pace.note in gc.callbacks
            running.cancel()
    finally:
        gc.enable()
    assert garbage() is None
    assert runs.pace.note not in gc.callbacks
