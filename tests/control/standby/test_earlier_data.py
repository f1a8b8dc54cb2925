"""A copy from before the last takeover, move or restore takes over only by a person's word."""

import pytest
from attrs import evolve

from meshswarm.cli.cluster import summary as status
from meshswarm.control.standby.prospects import prospect_of
from meshswarm.model.volume_group import CopyState
from meshswarm.model.volume_transfer import TransferKind, TransferPhase, VolumeTransfer
from meshswarm.reports.explain.ways_out import outage_of, ways_out
from meshswarm.store.topics.volume_groups import (
    AcceptLoss,
    MoveVolumeGroup,
)
from tests.control.standby.test_streams import STREAMS, naming
from tests.support.standby_world import WITH_LOSS, A, B, StandbyWorld, standby_report

TAKEOVER = "meshswarm volume takeover data"


def lose(world, node):
    world.kill(node)
    world.wait(15_000)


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


@pytest.mark.parametrize("policy", [WITH_LOSS, STREAMS])
def test_the_data_with_which_an_epoch_began_waits_for_consent(policy):
    world = StandbyWorld.with_db(policy)
    if policy.streams:
        world.do(naming(world, B))
    world.lagging.add(A.id)
    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    world.take_last_snapshot()
    world.offer(B)
    world.wait(5_000)
    lose(world, B)
    fields = {"takeover": world.row.takeovers, "snapshot": world.row.base, "silent_ms": 15_000}
    world.do(standby_report(world.row, A.id, CopyState.BEHIND, **fields))
    assert_waits_for_consent(world, B, A, "move")


def after_the_restore_of_a_backup(is_withdrawn_first=True, **changes):
    world = StandbyWorld.with_db(WITH_LOSS)
    if is_withdrawn_first:
        world.withdraw(B)
    world.wait(5_000)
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
    world.wait(5_000)
    world.withdraw(B, 5_000)
    lose(world, A)
    return world


def test_a_copy_from_before_the_restore_of_a_backup_waits_for_consent():
    world = after_the_restore_of_a_backup()
    world.offer(B)
    assert_waits_for_consent(world, A, B, "restore")


@pytest.mark.parametrize(
    "changes",
    [
        {"is_withdrawn_first": False},
        {"names": ("other",)},
        {"phase": TransferPhase.FAILED},
        {"kind": TransferKind.BACKUP},
    ],
)
def test_a_copy_that_undoes_no_restore_takes_over(changes):
    world = after_the_restore_of_a_backup(**changes)
    world.offer(B)
    assert B.id == world.row.primary
