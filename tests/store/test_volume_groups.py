"""Late and repeated commands about volume groups, and what nodes are told of their groups."""

import pytest
from attrs import evolve

from meshswarm.control.nodes.states import forgettable
from meshswarm.errors import Conflict
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.model.node import NodeRole
from meshswarm.model.volume_group import SHORT_LEASE_S, CopyState, TakeoverKind
from meshswarm.model.volume_transfer import TransferKind
from meshswarm.store.assignments import AssignmentChange, Encoder, SentAssignments
from meshswarm.store.commands import Command, RemoveService
from meshswarm.store.handlers.standby.volume_groups import KEPT_RELEASES, MAX_KEPT
from meshswarm.store.topics.volume_groups import (
    AcceptLoss,
    BeginTakeover,
    CancelTakeover,
    KeepSnapshot,
    MoveVolumeGroup,
    NoteStopped,
    RestoreSnapshot,
    SetStandbys,
    SwitchPrimary,
)
from meshswarm.store.topics.volumes import BeginTransfer
from tests.support.standby_world import (
    A,
    B,
    C,
    StandbyWorld,
    pooled,
    primary_report,
    standby_report,
    stateful,
)


def _refuses(world: StandbyWorld, command: Command) -> bool:
    return isinstance(world.propose(command).error, Conflict)


def _lost(world: StandbyWorld) -> StandbyWorld:
    assert world.propose(BeginTakeover(id=world.row.id, kind=TakeoverKind.LOST)).error is None
    return world


def _switched(world: StandbyWorld) -> StandbyWorld:
    _lost(world).propose(standby_report(world.row, B.id, takeover=1, snapshot="1-7-0"))
    assert world.propose(SwitchPrimary(id=world.row.id, takeover=1, node_id=B.id)).error is None
    return world


def test_a_switch_needs_the_offer_of_the_new_primary() -> None:
    world = _lost(StandbyWorld.with_db())
    assert _refuses(world, SwitchPrimary(id=world.row.id, takeover=1, node_id=B.id))
    assert _refuses(world, standby_report(world.row, C.id, takeover=1, snapshot="1-7-0"))


def test_a_switch_gives_up_the_tasks_and_binds_the_slots_in_the_same_entry() -> None:
    world = _switched(StandbyWorld.with_db())
    assert ({}, B.id) == (world.running(), world.view.held_volumes["db.1"].node_id)


def test_nothing_of_a_cancelled_takeover_counts_in_the_next() -> None:
    world = _lost(StandbyWorld.with_db())
    key, offer = world.row.id, standby_report(world.row, B.id, takeover=1, snapshot="1-7-0")
    world.propose(offer)
    world.propose(CancelTakeover(id=key, takeover=1))
    _lost(world).propose(offer)
    assert world.row.standbys[0].offer is None
    assert _refuses(world, SwitchPrimary(id=key, takeover=1, node_id=B.id))
    assert _refuses(world, AcceptLoss(id=key, takeover=1))
    assert _refuses(world, CancelTakeover(id=key, takeover=1))


@pytest.mark.parametrize("snapshot", ["0-7-0", "2-7-0", "kept-1-1", "../1-7-0", ""])
def test_only_a_snapshot_of_the_present_data_is_an_offer(snapshot: str) -> None:
    world = _lost(StandbyWorld.with_db())
    world.propose(standby_report(world.row, B.id, takeover=1, snapshot=snapshot))
    assert world.row.standbys[0].offer is None


def test_a_repeated_or_later_report_leaves_the_first_offer() -> None:
    world = _lost(StandbyWorld.with_db())
    offer = standby_report(world.row, B.id, takeover=1, snapshot="1-7-0", age_ms=2_000)
    world.propose(offer)
    first = world.row.standbys[0].offer
    world.now_ms += 5_000
    for report in (offer, standby_report(world.row, B.id, CopyState.BEHIND)):
        world.propose(report)
        assert first is not None
        assert first == world.row.standbys[0].offer


def test_reports_from_before_a_switch_are_refused() -> None:
    world = StandbyWorld.with_db()
    before = world.row
    _switched(world)
    assert _refuses(world, primary_report(before))
    assert _refuses(world, standby_report(before, A.id))
    assert _refuses(world, SwitchPrimary(id=before.id, takeover=1, node_id=B.id))


def test_the_last_snapshot_counts_only_after_the_stop_and_only_once() -> None:
    world = StandbyWorld.with_db()
    key = world.row.id
    world.propose(BeginTakeover(id=key, kind=TakeoverKind.PLANNED, target=B.id))
    world.propose(primary_report(world.row, takeover=1, snapshot="1-6-0"))
    world.propose(NoteStopped(id=key, takeover=1))
    for name in ("1-7-0", "1-8-0"):
        world.propose(primary_report(world.row, takeover=1, snapshot=name))
    assert world.row.takeover is not None
    assert "1-7-0" == world.row.takeover.snapshot
    world.propose(standby_report(world.row, B.id, takeover=1, snapshot="1-7-0"))
    assert _refuses(world, SwitchPrimary(id=key, takeover=1, node_id=B.id)), "its task still runs"


def test_a_user_cannot_call_off_the_takeover_from_a_lost_primary() -> None:
    world = _lost(StandbyWorld.with_db())
    assert _refuses(world, MoveVolumeGroup(id=world.row.id, node_id=None))


def test_a_node_that_has_yet_to_remove_its_copy_cannot_be_a_standby() -> None:
    world = StandbyWorld.with_db()
    world.propose(SetStandbys(id=world.row.id, node_ids=(C.id,)))
    assert _refuses(world, SetStandbys(id=world.row.id, node_ids=(B.id, C.id)))


def test_a_snapshot_that_the_new_primary_may_lack_is_not_restored() -> None:
    world = StandbyWorld.with_db()
    world.do(KeepSnapshot(id=world.row.id))
    (kept,) = _switched(world).row.kept
    assert _refuses(world, RestoreSnapshot(id=world.row.id, name=kept.name))
    world.propose(primary_report(world.row))
    assert () == world.row.kept


def test_releases_replace_their_oldest_snapshot_and_users_have_a_limit() -> None:
    world = StandbyWorld.with_db()
    for _ in range(MAX_KEPT):
        world.propose(KeepSnapshot(id=world.row.id))
    assert _refuses(world, KeepSnapshot(id=world.row.id))
    for number in range(1, KEPT_RELEASES + 2):
        world.propose(KeepSnapshot(id=world.row.id, stack="s", stack_revision=number))
    wanted = [*[0] * MAX_KEPT, *range(2, KEPT_RELEASES + 2)]
    assert wanted == [snapshot.stack_revision for snapshot in world.row.kept]


# --- the stream of assignments ------------------------------------------------------------------


def test_the_primary_gets_a_task_with_a_lease_and_the_standby_gets_the_images() -> None:
    world = StandbyWorld.with_db()
    primary, standby, other = (SentAssignments(node.id).all(world.view) for node in (A, B, C))
    (task,) = primary.upserts
    assert (world.row.id, SHORT_LEASE_S) == (task.volume_group, task.spec.stop_after_s)
    assert [(world.row, ())] == [(group.row, group.images) for group in primary.volume_groups or ()]
    assert ["db"] == [
        image.image for group in standby.volume_groups or () for image in group.images
    ]
    assert other.volume_groups is None


def test_volume_groups_are_sent_only_when_they_change_and_their_end_is_sent_too() -> None:
    world, sent = StandbyWorld.with_db(), SentAssignments(B.id)
    sent.all(world.view)
    assert sent.next(world.view, None) is None
    world.deploy(stateful("db", "data", standby=None))
    encoder = Encoder()
    for part in sent.next_in_parts(world.view, None):
        encoder.add(part)
    change = codec.decode(encoder.whole(), AssignmentChange)
    assert evolve(change, upserts=(), removed=(), volume_groups=()) == change


def test_a_task_that_waits_for_its_volume_to_go_back_is_sent_again_without_a_volume_group() -> None:
    world, sent = StandbyWorld.with_db(), SentAssignments(A.id)
    world.slow = {A.id}
    world.deploy(stateful("db", "data", standby=None))
    (waiting,) = (upsert for upsert in sent.all(world.view).upserts if upsert.task.is_live)
    assert world.row.id == waiting.volume_group
    world.propose(primary_report(world.row))
    change = sent.next(world.view, None)
    assert change is not None
    (free,) = (upsert for upsert in change.upserts if upsert.task.is_live)
    assert ("", None) == (free.volume_group, free.spec.stop_after_s)


def _restore(on: NodeId, replaces: NodeId | None = None) -> BeginTransfer:
    kind = TransferKind.RESTORE
    return BeginTransfer(
        id="0123456789ab", kind=kind, names=("data",), source=on, target=on, replaces=replaces
    )


def test_a_backup_is_restored_neither_beside_a_lost_set_nor_during_a_takeover() -> None:
    world = StandbyWorld.with_db()
    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    assert _refuses(world, _restore(A.id))
    for lost in (A, B):
        world.kill(lost)
    world.wait(60_000)
    error = world.propose(_restore(C.id, replaces=A.id)).error
    assert error is not None
    assert "meshswarm volume forget data --node a --force" == error.hint


def test_a_volume_group_stays_as_it_is_while_a_backup_is_restored_into_it() -> None:
    world = StandbyWorld.with_db()
    world.do(KeepSnapshot(id=world.row.id))
    world.do(_restore(A.id))
    assert _refuses(world, RestoreSnapshot(id=world.row.id, name=world.row.kept[0].name))
    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    world.deploy(stateful("db", "data", standby=None))
    assert (None, ("data",)) == (world.row.takeover, world.row.names)


def test_a_dead_worker_with_the_volume_group_of_a_removed_service_is_not_forgotten() -> None:
    world = StandbyWorld(pooled("a", role=NodeRole.WORKER))
    world.deploy(stateful("db", "data"))
    world.do(RemoveService(service_id=world.view.service_ids["db"]))
    world.kill(A)
    world.wait(60_000)
    assert world.row.is_lost
    assert [] == list(forgettable(world.view, 1, world.now_ms))
