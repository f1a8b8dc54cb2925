"""Which copy of a mirrored volume group may take over, and what the log says about its loss."""

import pytest

from meshswarm.features.standby.agent.mirrored.mirrors import roles_of
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.volume_group import CopyState, StandbyPolicy
from meshswarm.store.commands import RemoveService
from meshswarm.store.topics.volume_groups import (
    AcceptLoss,
    MoveVolumeGroup,
    ReportFenced,
    ReportMirror,
    SwitchPrimary,
)
from tests.support.deciding import decided
from tests.support.standby_world import (
    ONE_COPY,
    TWO_COPIES,
    WITH_LOSS,
    A,
    B,
    C,
    StandbyWorld,
    standby_report,
)


def mirrored(policy=ONE_COPY):
    return StandbyWorld.with_db(policy, (A, B, C)[: 1 + policy.copies])


def lose(world, node):
    world.kill(node)
    world.wait(15_000)


def report(world, *nodes, rounds_ago=0, by=A):
    number, named = world.row.mirror.round - rounds_ago, tuple(node.id for node in nodes)
    return world.propose(
        ReportMirror(id=world.row.id, node_id=by.id, round=number, synchronous=named)
    )


# --- rounds ---------------------------------------------------------------------------------------


def test_only_the_primarys_report_of_the_present_round_names_a_standby():
    world = mirrored()
    world.withdraw(B)
    assert CopyState.BEHIND is world.row.standby(B.id).state
    assert report(world, B, rounds_ago=1).error
    assert report(world, B, by=B).error
    assert not report(world, B).error
    assert CopyState.WHOLE is world.row.standby(B.id).state


def test_a_report_that_changes_nothing_still_ends_its_round():
    """The primary may then stop waiting for a standby that an earlier report tried to name."""
    world = mirrored()
    world.withdraw(B)
    assert not report(world).error
    assert report(world, B, rounds_ago=1).error


def test_no_standby_is_withdrawn_once_the_takeover_has_begun():
    world = mirrored()
    lose(world, A)
    assert roles_of(world.row).is_taking_over
    assert report(world).error
    assert (B.id,) == world.row.synchronous


# --- a lost primary -------------------------------------------------------------------------------


def test_a_synchronous_standby_takes_over_without_loss_or_failback():
    world = mirrored()
    lose(world, A)
    world.offer(B)
    row = world.row
    assert (B.id, 0, 0) == (row.primary, row.last_switch.lost_ms, row.failback_epoch)
    assert (0, ()) == (row.mirror.lossy_epoch, row.synchronous)


@pytest.mark.parametrize(
    ("silent_ms", "leading_ms", "switches"),
    [(6_400, 60_000, False), (6_700, 60_000, True), (60_000, 8_400, False), (60_000, 8_700, True)],
)
def test_only_a_new_leader_waits_for_an_election_beyond_the_lease(silent_ms, leading_ms, switches):
    world = mirrored()
    world.kill(A)
    world.wait(5_000)
    world.offer(B)
    made = decided(world.view, now_ms=world.now_ms, silent={"a": silent_ms}, leading_ms=leading_ms)
    assert switches == any(isinstance(command, SwitchPrimary) for command in made.commands)


def test_a_withdrawn_standby_needs_a_person_however_little_it_lacks():
    world = mirrored()
    world.withdraw(B)
    lose(world, A)
    world.offer(B)
    world.wait(600_000)
    assert A.id == world.row.primary
    world.do(AcceptLoss(id=world.row.id, takeover=world.row.takeovers))
    assert (B.id, 1, 1) == (
        world.row.primary,
        world.row.mirror.lossy_epoch,
        world.row.failback_epoch,
    )


@pytest.mark.parametrize(("alone_ms", "primary"), [(20_000, B), (70_000, A)])
def test_a_written_max_loss_counts_from_the_withdrawal(alone_ms, primary):
    world = mirrored(WITH_LOSS)
    world.withdraw(B)
    world.wait(alone_ms)
    lose(world, A)
    world.offer(B)
    assert primary.id == world.row.primary


def test_a_withdrawn_standby_waits_for_the_offer_of_the_synchronous_one():
    world = mirrored(StandbyPolicy(copies=2, allows_loss=True))
    world.withdraw(B)
    lose(world, A)
    world.offer(B)
    assert A.id == world.row.primary
    world.offer(C)
    assert (C.id, 0) == (world.row.primary, world.row.last_switch.lost_ms)


@pytest.mark.parametrize(("is_set_up", "primary"), [(False, C), (True, B)])
def test_the_other_copies_have_all_writes_until_the_new_primary_is_set_up(is_set_up, primary):
    world = mirrored(TWO_COPIES)
    lose(world, A)
    world.lagging.add(C.id)
    world.slow = set() if is_set_up else {B.id}
    world.offer(B)
    lose(world, B)
    world.offer(C)
    assert primary.id == world.row.primary


def test_a_copy_of_a_group_without_a_service_is_not_known_to_have_all_writes():
    world = mirrored()
    world.do(RemoveService(service_id=world.view.service_ids["db"]))
    assert roles_of(world.row).may_go_alone
    lose(world, A)
    assert not roles_of(world.row).is_taking_over
    world.do(AcceptLoss(id=world.row.id, takeover=world.row.takeovers))
    world.offer(B)
    assert (B.id, None) == (world.row.primary, world.row.last_switch.lost_ms)


# --- a primary that is up -------------------------------------------------------------------------


def test_a_move_does_not_end_while_its_target_is_withdrawn():
    world = mirrored()
    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    world.withdraw(B)
    world.take_last_snapshot()
    assert not roles_of(world.row).is_taking_over
    world.lagging.clear()
    world.work()
    world.take_last_snapshot()
    world.offer(B)
    assert (B.id, 0) == (world.row.primary, world.row.mirror.lossy_epoch)


@pytest.mark.parametrize("policy", [ONE_COPY, WITH_LOSS])
def test_a_synchronous_standby_replaces_a_failed_disk_although_it_has_lost_its_link(policy):
    world = mirrored(policy)
    world.do(standby_report(world.row, B.id, CopyState.BEHIND, obstacle="it has no link"))
    world.wait(60_000)
    world.make_unhealthy(A, ConditionKind.BROKEN_POOL)
    assert world.row.is_seized
    world.do(ReportFenced(id=world.row.id, node_id=A.id, takeover=world.row.takeovers))
    world.offer(B)
    assert (B.id, 0) == (world.row.primary, world.row.last_switch.lost_ms)


def test_a_failed_disk_is_not_replaced_by_a_withdrawn_standby():
    world = mirrored()
    world.withdraw(B)
    world.make_unhealthy(A, ConditionKind.BROKEN_POOL)
    assert world.row.takeover is None


@pytest.mark.parametrize("kind", [ConditionKind.OVERLAY, ConditionKind.LINK, ConditionKind.POOL])
def test_a_primary_whose_tasks_wait_for_its_link_or_pool_is_not_asked_to_hand_over(kind):
    world = mirrored()
    world.make_unhealthy(A, kind)
    world.wait(1_000)
    assert world.row.is_seized
