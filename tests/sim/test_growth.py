"""A group without a standby is never fenced, and has its lease before the first copy exists."""

import pytest

from meshswarm.features.standby.agent import keeper
from meshswarm.features.standby.agent.keeper import GroupKeeper
from tools.sim.standby.growth import GROWTH, GrowthFaults
from tools.sim.standby.run import run

pytestmark = pytest.mark.slow


def violations(*seeds):
    return filter(None, (run(seed, safety_ms=60_000, cast=GROWTH).violation for seed in seeds))


def test_a_volume_group_without_a_copy_outlasts_its_node_and_then_gets_one():
    assert [] == list(violations(8, 26))


class DeadNode(GrowthFaults):
    async def _gently(self):
        self._world.ledger.is_gentle = True
        await self.kill(self._victim(), 15_000)

    _harshly = _gently


def test_a_lease_that_runs_out_without_a_standby_is_found(monkeypatch):
    cast = GROWTH._replace(faults=DeadNode, sizes=((1, 0),))
    assert None is run(1, safety_ms=16_000, cast=cast).violation
    monkeypatch.setattr(keeper, "UNLIMITED_MS", 0)
    assert "although the faults are harmless" in run(1, safety_ms=16_000, cast=cast).violation


def test_a_copy_before_the_lease_is_found(monkeypatch):
    right = GroupKeeper._with_leases

    async def whatever_the_fence_says(me, rows):
        await right(me, rows)
        return rows

    monkeypatch.setattr(GroupKeeper, "_with_leases", whatever_the_fence_says)
    assert "two copies" in next(violations(8, *range(1, 100)))
