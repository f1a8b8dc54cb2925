"""A copy from before the last takeover, move or restore takes over only by a person's word."""

import pytest
from attrs import evolve

from meshswarm.cli.cluster import summary as status
from meshswarm.control.standby.prospects import prospect_of
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.standby import CopyState
from meshswarm.model.volume_transfer import TransferKind, TransferPhase, VolumeTransfer
from meshswarm.reports.explain.ways_out import outage_of, ways_out
from meshswarm.store.topics.standby import (
    AcceptLoss,
    KeepSnapshot,
    MoveVolumeGroup,
    ReportFenced,
    RestoreSnapshot,
)
from tests.control.standby.test_streams import STREAMS, naming
from tests.support.standby_world import TWO_COPIES, A, B, C, StandbyWorld, standby_report

TAKEOVER = "meshswarm volume takeover data"


def after_a_takeover(slow=()):
    world = StandbyWorld.with_db(TWO_COPIES)
    world.slow.update(slow)
    world.kill(A)
    world.wait(15_000)
    world.offer(C, 6)
    world.offer(B, 7)
    return world, B, C


def after_a_move(world=None):
    world = world or StandbyWorld.with_db()
    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    world.take_last_snapshot()
    world.offer(B)
    return world, B, A


def after_a_move_of_postgres():
    world = StandbyWorld.with_db(STREAMS)
    world.do(naming(world, B))
    return after_a_move(world)


def after_a_return_to_a_snapshot():
    world = StandbyWorld.with_db()
    world.do(KeepSnapshot(id=world.row.id))
    world.do(RestoreSnapshot(id=world.row.id, name=world.row.kept[0].name))
    return world, A, B


def lose(world, node):
    world.kill(node)
    world.wait(15_000)


def offer_the_base(world, node):
    row = world.row
    fields = {"takeover": row.takeover.number, "snapshot": row.base, "silent_ms": 15_000}
    world.do(standby_report(row, node.id, CopyState.BEHIND, age_ms=15_000, **fields))


def assert_waits_for_consent(world, primary, standby, event):
    world.wait(600_000)
    assert primary.id == world.row.primary
    lack, view = f"all writes since the last {event}", world.view
    outage = outage_of(view, view.find_service("db"))
    why = [str(outage), *((way.text, way.command) for way in ways_out(view, outage))]
    for said in (why, status.summary(view, (), world.now_ms), prospect_of(view, world.row)):
        assert (lack in str(said), TAKEOVER in str(said)) == (True, True), said
        assert "max_loss" not in str(said)
    world.do(AcceptLoss(id=world.row.id, takeover=world.row.takeovers))
    assert standby.id == world.row.primary


@pytest.mark.parametrize(
    ("begin", "event"),
    [
        (after_a_takeover, "takeover"),
        (after_a_move, "move"),
        (after_a_move_of_postgres, "move"),
        (after_a_return_to_a_snapshot, "restore"),
    ],
)
def test_the_data_with_which_an_epoch_began_waits_for_consent(begin, event):
    world, primary, standby = begin()
    world.wait(5_000)
    lose(world, primary)
    offer_the_base(world, standby)
    assert_waits_for_consent(world, primary, standby, event)


def test_an_unhealthy_primary_keeps_its_group_rather_than_go_back():
    world, primary, standby = after_a_move()
    world.make_unhealthy(primary, ConditionKind.BROKEN_POOL)
    assert world.row.is_seized
    world.do(ReportFenced(id=world.row.id, node_id=primary.id, takeover=world.row.takeovers))
    offer_the_base(world, standby)
    assert (primary.id, None) == (world.row.primary, world.row.takeover)


def test_nothing_is_given_up_if_the_new_primary_never_began():
    world, primary, standby = after_a_takeover(slow=[B.id])
    world.do(standby_report(world.row, standby.id, CopyState.BEHIND))
    lose(world, primary)
    offer_the_base(world, standby)
    assert standby.id == world.row.primary


def after_the_restore_of_a_backup(**changes):
    world = StandbyWorld.with_db()
    world.wait(60_000)
    restore = VolumeTransfer(
        id="t",
        kind=TransferKind.RESTORE,
        names=("data",),
        source=A.id,
        target=A.id,
        phase=TransferPhase.DONE,
        advanced_at_ms=world.now_ms,
    )
    transfers = world.view.volume_transfers.set("t", evolve(restore, **changes))
    world.view = evolve(world.view, volume_transfers=transfers)
    world.wait(20_000)
    lose(world, A)
    return world


def test_a_copy_from_before_the_restore_of_a_backup_waits_for_consent():
    world = after_the_restore_of_a_backup()
    world.offer(B, age_ms=21_000)
    assert_waits_for_consent(world, A, B, "restore")


@pytest.mark.parametrize(
    ("age_ms", "changes"),
    [
        (15_000, {}),
        (21_000, {"names": ("other",)}),
        (21_000, {"phase": TransferPhase.FAILED}),
        (21_000, {"kind": TransferKind.BACKUP}),
    ],
)
def test_a_copy_that_undoes_no_restore_takes_over(age_ms, changes):
    world = after_the_restore_of_a_backup(**changes)
    world.offer(B, age_ms=age_ms)
    assert B.id == world.row.primary
