"""Mirrored volume groups recover from faults, and their ledger finds planted mistakes.

CI also runs a few seeds by the command line. `python3 tools/run.py test --long` runs 1,000.
"""

import re

import pytest

from meshswarm.features.standby.agent.mirrored.primaries import FAILED_MS
from meshswarm.store.lookups.standby import sorted_groups
from tests.sim.mutants import mirrored_groups as mistakes
from tests.support.seeds import sampled
from tools.sim.mirrored.casts import MIRRORED, MirrorFaults
from tools.sim.standby.run import run
from tools.sim.standby.users import StandbyUser

LACKS = "the synchronous copy on .* lacks synced writes"

BITES = {
    mistakes.skips_a_write: (1, "a state that never existed"),
    mistakes.restores_nothing: (3, "its restore should have undone"),
    mistakes.names_a_standby_that_catches_up: (2, LACKS),
    mistakes.goes_on_alone: (9, LACKS),
    mistakes.trusts_a_withdrawn_standby: (9, "a takeover lacks synced writes of epoch"),
    mistakes.loses_without_consent: (9, "nobody agreed"),
    mistakes.understates_the_loss: (9, "loses .* but .* are stated"),
    mistakes.switches_without_waiting: (12, "two copies of .* can answer"),
    mistakes.retains_nothing: (9, "no node has retained the writes"),
    mistakes.retains_no_snapshot: (1, "no node has retained the snapshot"),
    mistakes.keeps_all_snapshots: (3, "has other snapshots"),
    mistakes.leaves_tasks_on_a_dead_mount: (13, "does not answer"),
}
"""For each mistake: the seed that is tried first, and the violation."""

FURTHER = range(1, 301)
"""A change of the cluster changes what a seed shows."""


@pytest.mark.slow
@pytest.mark.parametrize("mistake", sampled(list(BITES), in_ci=2), ids=lambda kind: kind.__name__)
def test_a_mistake_is_found(monkeypatch, mistake):
    mistake(monkeypatch)
    first, words = BITES[mistake]
    found = (run(seed, safety_ms=60_000, cast=MIRRORED).violation for seed in (first, *FURTHER))
    assert any(re.search(words, violation) for violation in filter(None, found))


def test_every_mistake_has_its_bite():
    made = vars(mistakes).values()
    assert {x for x in made if getattr(x, "__module__", "") == mistakes.__name__} == {*BITES}


class IdleUser(StandbyUser):
    def _specs(self):
        return {"db": self._spec("db")}

    def _wish(self, view):
        return None


@pytest.mark.slow
def test_a_primary_tries_its_failed_disk_again_if_its_synchronous_standby_is_down():
    answering = []

    class DiskAndStandby(MirrorFaults):
        async def _harshly(self):
            world = self._world
            (row,) = sorted_groups(world.ledger.view)
            for node_id in row.synchronous:
                world.kill(node_id, power=True)
            storage = world.standby_hosts[row.primary].storage
            storage.is_broken, world.ledger.is_gentle = True, False
            for pause_ms in (10_000, FAILED_MS + 10_000):
                await self._loop.sleep(pause_ms)
                storage.is_broken = False
                answering.append(sorted(world.ledger.check_answering()))

        _gently = _harshly

    cast = MIRRORED._replace(user=IdleUser, faults=DiskAndStandby, sizes=((1, 2),))
    assert None is run(1, safety_ms=FAILED_MS + 21_000, cast=cast).violation
    assert answering == [[], ["data", "wal"]]
