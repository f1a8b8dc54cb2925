"""Forecasts run in simulated worlds, which end with their tests."""

from tests.sim.conftest import _ended_worlds  # noqa: F401 - pytest finds the fixture here
