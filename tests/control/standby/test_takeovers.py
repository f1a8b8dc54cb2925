"""When a standby takes a volume group over, and when it must not."""

import pytest
from attrs import evolve

from meshswarm.cluster.members.recovery import leaving_out
from meshswarm.control.nodes.kept_tasks import awaited_tasks
from meshswarm.control.standby.planned_moves import PAUSE_MS
from meshswarm.control.standby.prospects import prospect_of
from meshswarm.control.standby.takeovers import OFFERS_MS, STALL_MS, patience_ms
from meshswarm.model.node import Availability
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.volume_group import SHORT_LEASE_S, TakeoverKind
from meshswarm.store.commands import Command, RegisterNode, UpdateNode
from meshswarm.store.topics.nodes import AnnounceRestart, AnnounceShutdown
from meshswarm.store.topics.volume_groups import (
    AcceptLoss,
    KeepSnapshot,
    MoveVolumeGroup,
    RestoreSnapshot,
)
from tests.support.standby_world import (
    WITH_LOSS,
    A,
    B,
    C,
    StandbyWorld,
    symptoms_report,
)

DRAIN = UpdateNode(node_id=A.id, availability=Availability.DRAIN)


def _lose_primary(world: StandbyWorld, silent_ms: int = 15_000) -> StandbyWorld:
    world.kill(A)
    world.wait(silent_ms)
    return world


def _with_c_withdrawn() -> StandbyWorld:
    world = StandbyWorld.with_db(evolve(WITH_LOSS, copies=2))
    world.withdraw(C)
    return world


def _lost_ms(world: StandbyWorld) -> int | None:
    assert world.row.last_switch is not None
    return world.row.last_switch.lost_ms


# --- a lost primary -------------------------------------------------------------------------------


def test_a_lost_primary_is_replaced_only_after_its_lease() -> None:
    world = _lose_primary(StandbyWorld.with_db(), 5_000)
    world.offer(B)
    world.wait(round(1_000 * SHORT_LEASE_S) - 5_000)
    assert A.id == world.row.primary
    world.wait(patience_ms(world.view, world.row, world.policy) - round(1_000 * SHORT_LEASE_S))
    assert (B.id, 2, "1-7-0") == (world.row.primary, world.row.epoch, world.row.base)
    assert ({"db.1": "b"}, "c", 0) == (world.running(), world.standbys(), _lost_ms(world))


def test_without_an_offer_the_task_stays_with_its_node() -> None:
    world = _lose_primary(StandbyWorld.with_db(), 3_600_000)
    assert (A.id, True, 1) == (world.row.primary, world.row.is_lost, len(world.view.tasks))


def _leave_out(world):
    world.slow.add(A.id)  # it is cut off, so it names no standby again
    for command in leaving_out(world.view, [A.id]):
        world.do(command)


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_manager_that_missed_a_recovery_is_replaced_only_by_a_person(has_begun):
    world = StandbyWorld.with_db()
    if has_begun:
        _lose_primary(world, 5_000).offer(B)
    _leave_out(world)
    _lose_primary(world).offer(B)
    world.wait(600_000)
    assert A.id == world.row.primary
    assert "switch that host off" in prospect_of(world.view, world.row).text
    world.do(AcceptLoss(id=world.row.id, takeover=world.row.takeovers))
    assert (B.id, None) == (world.row.primary, _lost_ms(world))


def test_a_manager_that_has_rejoined_is_replaced_as_usual():
    world = StandbyWorld.with_db()
    _leave_out(world)
    node = world.view.nodes[A.id]
    same = {key: getattr(node, key) for key in ("name", "role", "address", "labels", "description")}
    world.slow.clear()
    world.do(RegisterNode(node_id=A.id, incarnation=node.incarnation + 1, **same))
    _lose_primary(world).offer(B)
    assert B.id == world.row.primary


@pytest.mark.parametrize("is_accepted", [False, True])
def test_the_newest_copy_wins_even_if_its_offer_comes_last(is_accepted: bool) -> None:
    world = _lose_primary(_with_c_withdrawn())
    if is_accepted:
        world.do(AcceptLoss(id=world.row.id, takeover=1))
    world.offer(C, 7)
    assert A.id == world.row.primary
    world.offer(B, 8)
    assert B.id == world.row.primary


def test_an_accepted_takeover_does_not_wait_for_ever_for_another_offer() -> None:
    world = _lose_primary(_with_c_withdrawn())
    world.offer(C)
    world.do(AcceptLoss(id=world.row.id, takeover=1))
    world.wait(OFFERS_MS)
    assert C.id == world.row.primary


def test_a_standby_that_is_down_is_not_awaited() -> None:
    world = _lose_primary(_with_c_withdrawn())
    world.offer(C)
    world.kill(B)
    world.wait(5_000)
    assert C.id == world.row.primary


def test_a_primary_that_returns_in_time_keeps_its_volume_group_and_its_task() -> None:
    world = _lose_primary(StandbyWorld.with_db(), 5_500)
    world.offer(B)
    world.revive(A)
    world.wait(60_000)
    assert (A.id, None, None) == (
        world.row.primary,
        world.row.takeover,
        world.row.standbys[0].offer,
    )
    assert ({"db.1": "a"}, 1) == (world.running(), len(world.view.tasks))


def test_a_primary_that_returns_too_late_gets_no_task() -> None:
    world = _lose_primary(StandbyWorld.with_db())
    world.offer(B)
    world.revive(A)
    world.wait(60_000)
    assert ({"db.1": "b"}, 0) == (world.running(), world.row.spare_epoch)


def test_the_time_for_an_announced_restart_is_awaited_and_counts_as_lost() -> None:
    """The node has ended, but its tasks have answered clients for all that time."""
    world = StandbyWorld.with_db(WITH_LOSS)
    world.withdraw(B, 2_000)
    world.propose(AnnounceRestart(node_id=A.id, incarnation=1, restart_ms=30_000))
    _lose_primary(world, 35_000).offer(B)
    assert A.id == world.row.primary
    world.wait(5_000)
    assert (B.id, 43_000) == (world.row.primary, _lost_ms(world))


# --- planned takeovers --------------------------------------------------------------------------


@pytest.mark.parametrize("command", [DRAIN, AnnounceShutdown(node_id=A.id, incarnation=1)])
def test_a_volume_group_leaves_its_node_with_the_last_snapshot(command: Command) -> None:
    world = StandbyWorld.with_db()
    world.do(command)
    assert world.row.takeover is not None
    assert ({}, True) == (world.running(), world.row.takeover.is_stopped)
    assert ["data"] == awaited_tasks(world.view, A.id)
    world.offer(B, 6)
    world.take_last_snapshot(7)
    world.offer(B, 6)
    assert A.id == world.row.primary
    world.offer(B, 7)
    assert ({"db.1": "b"}, 0, 1) == (world.running(), _lost_ms(world), world.row.spare_epoch)
    assert [] == awaited_tasks(world.view, A.id)


@pytest.mark.parametrize("command", [DRAIN, symptoms_report(A, ConditionKind.ENGINE)])
def test_the_former_primary_keeps_its_data_until_another_copy_is_whole(command: Command) -> None:
    world = StandbyWorld.with_db()
    world.slow = {C.id}
    world.do(command)
    world.wait(2_000)
    world.take_last_snapshot()
    world.offer(B)
    world.wait(600_000)
    assert ({"db.1": "b"}, "ac") == (world.running(), world.standbys())
    world.slow = set()
    world.work()
    assert "c" == world.standbys()


def test_a_move_first_makes_its_target_a_whole_standby() -> None:
    world = StandbyWorld.with_db()
    world.slow = {C.id}
    world.do(MoveVolumeGroup(id=world.row.id, node_id=C.id))
    assert ("bc", {"db.1": "a"}) == (world.standbys(), world.running())
    world.slow = set()
    world.work()
    world.take_last_snapshot()
    world.offer(C)
    assert ({"db.1": "c"}, None, 1) == (world.running(), world.row.moves_to, len(world.standbys()))


def test_a_drain_leaves_the_task_running_until_a_copy_is_whole() -> None:
    world = StandbyWorld.with_db()
    world.kill(B)
    world.wait(5_000)
    world.slow.add(C.id)
    world.do(DRAIN)
    world.wait(60_000)
    assert ({"db.1": "a"}, 1) == (world.running(), len(world.view.tasks))


def test_a_move_whose_target_goes_down_is_given_up() -> None:
    world = StandbyWorld.with_db()
    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    world.kill(B)
    world.wait(5_000)
    assert ("b went down", None) == (world.row.failure, world.row.moves_to)
    assert {"db.1": "a"} == world.running()


def test_a_stalled_takeover_is_given_up_and_tried_again_after_a_pause() -> None:
    world = StandbyWorld.with_db()
    world.do(DRAIN)
    world.wait(STALL_MS + 10_000)
    assert (None, 1) == (world.row.takeover, world.row.takeovers)
    assert world.row.failure.startswith("it did not end within")
    world.wait(PAUSE_MS)
    assert 2 == world.row.takeovers


def test_a_host_that_shuts_down_does_not_wait_for_the_pause_after_a_failed_move() -> None:
    world = StandbyWorld.with_db()
    world.kill(C)
    world.wait(5_000)
    world.do(MoveVolumeGroup(id=world.row.id, node_id=C.id))
    assert "c went down" == world.row.failure
    world.do(AnnounceShutdown(node_id=A.id, incarnation=1))
    assert (1, ["data"]) == (world.row.takeovers, awaited_tasks(world.view, A.id))


def test_a_task_whose_drain_has_failed_runs_again_where_its_data_is() -> None:
    world = StandbyWorld.with_db()
    world.do(DRAIN)
    world.kill(B)
    world.wait(20_000)
    assert ("b went down", {"db.1": "a"}) == (world.row.failure, world.running())


def test_a_primary_that_is_lost_during_a_move_is_replaced_like_any_other() -> None:
    world = StandbyWorld.with_db()
    world.do(DRAIN)
    _lose_primary(world).offer(B)
    assert world.row.last_switch is not None
    assert (TakeoverKind.LOST, {"db.1": "b"}) == (world.row.last_switch.kind, world.running())


def test_a_restore_restarts_the_task_in_a_new_epoch_on_the_same_node() -> None:
    world = StandbyWorld.with_db()
    world.do(KeepSnapshot(id=world.row.id))
    (kept,) = world.row.kept
    world.do(RestoreSnapshot(id=world.row.id, name=kept.name))
    assert (2, kept.name, 0) == (world.row.epoch, world.row.base, world.row.spare_epoch)
    assert ({"db.1": "a"}, 2, "b") == (world.running(), len(world.view.tasks), world.standbys())
