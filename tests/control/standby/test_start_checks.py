"""A standby counts only if its node could start the services."""

import pytest
from attrs import evolve

from meshswarm.formats.text_codes import DATA_GONE
from meshswarm.model.alert import AlertKind
from meshswarm.model.node import Availability
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.task import Reason, TaskState, TaskStatus
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.reports.problems.volume_groups import findings
from meshswarm.store.commands import ReportTasks, TaskReport, UpdateNode
from meshswarm.store.lookups.volume_groups import why_cannot_start
from meshswarm.store.topics.nodes import AnnounceShutdown
from meshswarm.store.topics.volume_groups import MoveVolumeGroup, ReportFenced, ReportSync
from tests.support.standby_world import A, B, C, StandbyWorld, primary_report

DRAIN = UpdateNode(node_id=A.id, availability=Availability.DRAIN)
STREAMS = StandbyPolicy(streams=True)
CAUSE = "cannot start db: there is no /etc/site.conf"


def without_candidate() -> StandbyWorld:
    """Return a world in which no other node could start `db`. Only `b` has a copy."""
    world = StandbyWorld.with_db()
    world.check(C)
    world.check(B)
    return world


def name_sync(world, node):
    row = world.row
    world.do(ReportSync(id=row.id, node_id=row.primary, round=row.stream.round, sync=node.id))


def test_a_standby_that_fails_the_check_keeps_its_copy_until_another_is_whole():
    world = StandbyWorld.with_db()
    world.slow = {C.id}
    world.check(B)
    assert "bc" == world.standbys()
    assert [] == [finding for finding in findings(world.view, world.now_ms) if finding.alert]
    world.slow = set()
    world.work()
    assert ("c", []) == (world.standbys(), list(findings(world.view, world.now_ms)))


def test_if_all_nodes_fail_one_copy_stays_until_a_node_passes():
    world = StandbyWorld.with_db()
    world.slow = {C.id}
    world.check(B)
    world.check(C)
    world.slow = set()
    world.wait(600_000)
    assert ("b", ()) == (world.standbys(), world.row.dropped)
    said = "data lacks a standby that can take over:"
    assert [(f"{said} b {CAUSE}; c {CAUSE}", AlertKind.STANDBY_MISSING)] == [
        (finding.statement, finding.alert) for finding in findings(world.view, world.now_ms)
    ]
    world.check(C, "")
    assert "c" == world.standbys()


def test_a_lost_host_is_the_cause_if_the_remaining_node_fails_its_check():
    world = StandbyWorld.with_db()
    world.kill(A)
    world.wait(15_000)
    world.offer(B)
    world.wait(60_000)
    world.check(C)
    found = findings(world.view, world.now_ms)
    assert ["a"] == [finding.node for finding in found if CAUSE in finding.statement]


def test_the_synchronous_copy_goes_to_a_node_that_passes():
    world = StandbyWorld.with_db(STREAMS)
    name_sync(world, B)
    world.check(B)
    assert ("bc", C.id) == (world.standbys(), world.row.stream.candidate)
    name_sync(world, C)
    assert "c" == world.standbys()


@pytest.mark.parametrize("policy", [StandbyPolicy(), STREAMS])
def test_a_drain_stops_nothing_until_a_node_passes(policy):
    world = StandbyWorld.with_db(policy)
    if policy.streams:
        name_sync(world, B)
    world.check(C)
    world.check(B)
    world.do(DRAIN)
    world.wait(600_000)
    assert (0, {"db.1": "a"}) == (world.row.takeovers, world.running())
    world.check(B, "")
    assert B.id == world.row.takeover.target


def test_a_move_is_given_up_when_its_target_fails_the_check():
    world = StandbyWorld.with_db()
    world.slow = {C.id}
    world.do(MoveVolumeGroup(id=world.row.id, node_id=C.id))
    world.check(C)
    assert (f"c {CAUSE}", 0, "b") == (world.row.failure, world.row.takeovers, world.standbys())


def test_a_late_report_ends_a_move_that_has_begun():
    world = StandbyWorld.with_db()
    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    assert {} == world.running()
    world.check(B)
    assert (f"b {CAUSE}", {"db.1": "a"}) == (world.row.failure, world.running())


@pytest.mark.parametrize(("alone_ms", "candidate"), [(2_000, C), (100_000, B)])
def test_a_takeover_prefers_a_copy_that_can_start_within_max_loss(alone_ms, candidate):
    world = StandbyWorld.with_db(StandbyPolicy(copies=2, allows_loss=True))
    world.check(B)
    world.withdraw(C, alone_ms)
    world.kill(A)
    world.wait(15_000)
    world.offer(C)
    world.offer(B)
    assert candidate.id == world.row.primary


def test_a_volume_group_that_was_saved_from_a_shutdown_moves_on_at_its_first_failure():
    world = without_candidate()
    world.wait(1_000)
    world.do(AnnounceShutdown(node_id=A.id, incarnation=1))
    world.take_last_snapshot()
    world.offer(B)
    world.kill(A)
    world.check(C, "")
    world.wait(600_000)
    assert (B.id, "c", None) == (world.row.primary, world.standbys(), world.row.takeover)
    (task,) = (task for task in world.view.tasks_on(B.id) if task.is_live)
    status = TaskStatus(state=TaskState.FAILED, reason=Reason.MOUNT_FAILED, since_ms=world.now_ms)
    world.do(ReportTasks(node_id=B.id, reports=(TaskReport(task_id=task.id, status=status),)))
    takeover = world.row.takeover
    assert (C.id, "it could not start the tasks") == (takeover.target, takeover.cause)


def test_the_last_copy_takes_over_from_a_primary_whose_data_is_gone():
    world = without_candidate()
    world.do(primary_report(world.row, obstacle=f"{DATA_GONE} data"))
    world.make_unhealthy(A, ConditionKind.POOL)
    world.do(ReportFenced(id=world.row.id, node_id=A.id, takeover=world.row.takeovers))
    world.offer(B)
    assert B.id == world.row.primary


def test_a_node_that_went_back_to_an_earlier_release_counts_again():
    view, row = (world := without_candidate()).view, world.row
    node = view.nodes[B.id]
    older = evolve(node, description=evolve(node.description, meshswarm_version="0.5.13"))
    assert f"b {CAUSE}" == why_cannot_start(view, row, B.id)
    assert "" == why_cannot_start(evolve(view, nodes=view.nodes.set(B.id, older)), row, B.id)
