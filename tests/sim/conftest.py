"""Worlds end with their tests, so that no process of theirs is left to the garbage collector."""

import gc
from collections.abc import Iterator

import pytest

from meshswarm.forecast.clock import Clock


@pytest.fixture(autouse=True)
def _ended_worlds(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    right, clocks = Clock.__init__, list[Clock]()

    def begun(clock: Clock) -> None:
        right(clock)
        clocks.append(clock)

    monkeypatch.setattr(Clock, "__init__", begun)
    yield
    for clock in clocks:
        clock.end()
    gc.collect()
    gc.freeze()  # each world ends with a collection, which need not look at these objects again
