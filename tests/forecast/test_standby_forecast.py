"""Forecasts get through volume groups, and say what a takeover would lose."""

import pytest

from meshswarm.forecast.forecast import Managers, Question, forecast_with_view
from meshswarm.model.node import Availability
from meshswarm.model.volume_group import CopyState
from meshswarm.store.commands import PutService, UpdateNode
from tests.support.standby_world import A, B, C, StandbyWorld, stateful


def foreseen(world, **asked):
    found, end = forecast_with_view(world.view, Question(span_ms=90_000, **asked), world.now_ms)
    (db,) = found.services
    return db, found, end


def test_a_first_copy_saves_nothing():
    world = StandbyWorld()
    world.slow.add(B.id)
    world.deploy(stateful("db", "data"))
    db, _, _ = foreseen(world, killed=(A.id,))
    assert db.is_out
    assert "no standby has a complete copy" in db.standby[0]


@pytest.mark.parametrize(("dead", "words"), [(A, "no standby takes"), (B, "stop after 6 s")])
def test_the_loss_of_the_majority_is_told(dead, words):
    managers = Managers(voters=frozenset((A.id, B.id, C.id)), leader=A.id)
    db, _, _ = foreseen(StandbyWorld.with_db(), killed=(dead.id, C.id), managers=managers)
    assert words in db.standby[0]


def test_a_primary_that_also_leads_is_replaced_after_the_election():
    managers = Managers(voters=frozenset((A.id, B.id, C.id)), leader=A.id)
    db, _, _ = foreseen(StandbyWorld.with_db(), killed=(A.id,), managers=managers)
    assert "without loss" in db.standby[0]
    assert 10_500 < db.longest_outage_ms < 16_000


def test_a_drain_moves_the_volume_group_without_loss():
    drain = UpdateNode(node_id=A.id, availability=Availability.DRAIN)
    db, _, _ = foreseen(StandbyWorld.with_db(), commands=(drain,))
    assert db.standby[0].startswith("b has taken data over from a, without loss; the service is")
    assert 1 == db.serving
    assert db.longest_outage_ms < 5_000


@pytest.mark.parametrize("before", [None, "plain", "standby"])
def test_a_deploy_begins_and_ends_a_standby(before):
    world, plain, kept = (
        StandbyWorld(),
        stateful("db", "data", standby=None),
        stateful("db", "data"),
    )
    world.deploy(*{None: [], "plain": [plain], "standby": [kept]}[before])
    db, _, end = foreseen(
        world, commands=(PutService(spec=plain if before == "standby" else kept),)
    )
    assert (1, ()) == (db.serving, db.down)
    copies = [standby.state for row in end.volume_sets.values() for standby in row.standbys]
    assert ([] if before == "standby" else [CopyState.WHOLE]) == copies
