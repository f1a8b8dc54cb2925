"""Which nodes keep the copies of a volume group."""

from meshswarm.control.standby.standbys import PATIENCE_MS
from meshswarm.model.node import Availability, NodeRole
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.store.commands import UpdateNode
from tests.support.standby_world import A, B, C, StandbyWorld, pooled, stateful


def test_a_standby_is_in_another_zone() -> None:
    zones = {"a": "east", "b": "east", "c": "west"}
    world = StandbyWorld(*(pooled(name, labels={"zone": zone}) for name, zone in zones.items()))
    world.deploy(stateful("db", "data"))
    assert (A.id, "c") == (world.row.primary, world.standbys())


def test_the_only_manager_is_the_last_choice() -> None:
    """Its reboot would end both sources of the lease, and so stop the tasks on a healthy
    primary."""
    world = StandbyWorld(pooled("a", role=NodeRole.WORKER), B, pooled("c", role=NodeRole.WORKER))
    world.deploy(stateful("db", "data"))
    assert (A.id, "c") == (world.row.primary, world.standbys())


def test_a_volume_group_has_as_many_standbys_as_there_are_nodes_for() -> None:
    assert "bc" == StandbyWorld.with_db(StandbyPolicy(copies=4)).standbys()


def test_a_whole_copy_stays_until_its_replacement_is_whole() -> None:
    world = StandbyWorld.with_db()
    world.slow = {C.id}
    world.do(UpdateNode(node_id=B.id, availability=Availability.DRAIN))
    assert "bc" == world.standbys()
    world.slow = set()
    world.work()
    assert "c" == world.standbys()


def test_a_standby_that_reboots_keeps_its_place_and_a_lost_one_is_replaced() -> None:
    world = StandbyWorld.with_db()
    world.kill(B)
    world.wait(PATIENCE_MS)
    assert "b" == world.standbys()
    world.wait(10_000)
    assert ("c", (B.id,)) == (world.standbys(), world.row.dropped)


def test_a_new_copy_begins_with_the_takeover() -> None:
    world = StandbyWorld.with_db()
    world.slow = {C.id}
    world.kill(A)
    world.wait(15_000)
    world.offer(B)
    assert (B.id, "ac") == (world.row.primary, world.standbys())
    world.slow = set()
    world.work()
    assert ("c", (A.id,)) == (world.standbys(), world.row.dropped)


def test_a_lost_primary_that_catches_up_before_the_full_copy_is_the_standby() -> None:
    world = StandbyWorld.with_db()
    world.slow = {C.id}
    world.kill(A)
    world.wait(15_000)
    world.offer(B)
    world.wait(30_000)
    world.revive(A)
    world.wait(PATIENCE_MS)
    assert (B.id, "a", (C.id,)) == (world.row.primary, world.standbys(), world.row.dropped)


def test_a_former_standby_is_chosen_again_only_after_it_has_removed_its_copy() -> None:
    """It could otherwise take over at once, from a primary that does not ask for its promises."""
    world = StandbyWorld.with_db()
    world.slow = {B.id}
    world.do(UpdateNode(node_id=B.id, availability=Availability.DRAIN))
    world.do(UpdateNode(node_id=B.id, availability=Availability.ACTIVE))
    world.do(UpdateNode(node_id=C.id, availability=Availability.DRAIN))
    assert ("c", (B.id,)) == (world.standbys(), world.row.dropped)
    world.slow = set()
    world.work()
    assert "b" == world.standbys()
