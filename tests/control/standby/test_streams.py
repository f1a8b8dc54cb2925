"""Only the synchronous copy of a streamed volume group takes over by itself."""

import pytest
from attrs import evolve

from meshswarm.actions.hosts.health import ClusterHealth
from meshswarm.actions.hosts.reboot import unrest
from meshswarm.cluster.members.member_changes import gone
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.control.standby.prospects import prospect_of
from meshswarm.formats.text_codes import DATA_GONE
from meshswarm.model.alert import AlertKind
from meshswarm.model.backup import PLAN, BackupPlan
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import Availability, NodeRole
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.task import TaskState
from meshswarm.model.volume_group import CopyState, StandbyPolicy
from meshswarm.model.wal import Archive
from meshswarm.raft.types import ConfState
from meshswarm.reports.problems.volume_groups import findings
from meshswarm.store.commands import RemoveService, UpdateNode
from meshswarm.store.lookups.group_prospects import groups_keeping
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.members import RemoveMember
from meshswarm.store.topics.volume_groups import (
    AcceptLoss,
    DoubtStreams,
    KeepSnapshot,
    MoveVolumeGroup,
    ReportArchive,
    ReportFenced,
    ReportServer,
    ReportSync,
)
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

STREAMS = StandbyPolicy(streams=True)


def naming(world, node):
    row = world.row
    return ReportSync(id=row.id, node_id=row.primary, round=row.stream.round, sync=node and node.id)


@pytest.fixture
def world():
    made = StandbyWorld.with_db(STREAMS)
    assert CopyState.BEHIND is made.row.standbys[0].state
    made.do(naming(made, B))
    return made


def lose_primary(world):
    world.kill(A)
    world.wait(9_000)
    world.offer(B)


def test_the_synchronous_copy_takes_over_within_nine_seconds_and_without_loss(world):
    lose_primary(world)
    assert ({"db.1": "b"}, 0) == (world.running(), world.row.last_switch.lost_ms)
    assert world.row.stream.sync is None


@pytest.mark.parametrize("is_recovery", [False, True])
def test_another_copy_is_an_alert_and_waits_for_a_person(world, is_recovery):
    world.do(DoubtStreams() if is_recovery else naming(world, None))
    world.wait(15_000)
    assert [AlertKind.STANDBY_MISSING] == [
        finding.alert for finding in findings(world.view, world.now_ms)
    ]
    lose_primary(world)
    assert A.id == world.row.primary
    world.do(AcceptLoss(id=world.row.id, takeover=world.row.takeover.number))
    assert (B.id, None) == (world.row.primary, world.row.last_switch.lost_ms)


def test_a_late_report_and_one_during_a_takeover_change_nothing(world):
    late = naming(world, B)
    world.do(naming(world, None))
    assert world.propose(late).error
    world.do(naming(world, B))
    world.kill(A)
    world.wait(5_000)
    assert world.propose(naming(world, None)).error


def test_a_move_begins_once_its_target_is_synchronous_and_holds_connections_for_a_while(world):
    world.do(MoveVolumeGroup(id=world.row.id, node_id=C.id))
    assert (None, C.id, B.id) == (
        world.row.takeover,
        world.row.stream.candidate,
        world.row.stream.sync,
    )
    world.do(naming(world, C))
    assert C.id == world.row.takeover.target
    assert world.row.stream.held_ms
    world.wait(21_000)
    assert not world.row.stream.held_ms


def test_connections_wait_until_the_routes_have_the_server_that_answers(world):
    def answer():
        world.propose(ReportServer(id=world.row.id, node_id=B.id, revision=world.row.revision))

    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    world.take_last_snapshot()
    world.slow = {B.id}
    world.offer(B)
    answer()
    assert world.row.stream.held_ms

    world.slow.clear()
    world.work()
    answer()
    assert not world.row.stream.held_ms


def test_it_needs_no_btrfs():
    world = StandbyWorld(*(pooled(name, "the kernel lacks btrfs") for name in "ab"))
    world.deploy(stateful("db", "data", standby=STREAMS))
    assert "b" == world.standbys()


def test_another_kind_of_standby_gets_another_volume_group(world):
    before = world.row
    world.deploy(stateful("db", "data"))
    assert (("data",), False) == (world.row.names, world.row.policy.streams)
    assert before.id != world.row.id


def test_a_snapshot_needs_backups(world):
    assert "backups are off" in world.propose(KeepSnapshot(id=world.row.id)).error.message


def test_a_move_to_a_new_copy_waits_until_the_archive_has_the_earlier_wal(world):
    def archive(until_ms):
        row, told = world.row, Archive(line="x", until_ms=until_ms)
        world.do(ReportArchive(id=row.id, node_id=A.id, revision=row.revision, archive=told))
        world.wait(1_000)

    plan = BackupPlan(repository="", repository_id="", series="", sealed=b"", key_id="")
    world.view = evolve(world.view, backup_plans=Map({PLAN: plan}))
    archive(world.row.standbys[0].since_ms - 1)
    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    world.wait(1_000)
    assert world.row.takeover is None
    archive(world.view.clock_ms)
    assert B.id == world.row.takeover.target


def remove_service(world):
    world.do(RemoveService(service_id=world.view.service_named("db").id))
    world.wait(1_000)


@pytest.mark.parametrize("policy", [STREAMS, StandbyPolicy()], ids=["postgres", "mirror"])
def test_after_down_compose_may_write_on_a_silent_host_so_a_person_decides(policy):
    world = StandbyWorld.with_db(policy)
    if policy.streams:
        world.do(naming(world, B))
    remove_service(world)
    lose_primary(world)
    world.deploy(stateful("db", "data", standby=policy))
    world.wait(60_000)
    assert A.id == world.row.primary
    (finding,) = findings(world.view, world.now_ms)
    for said in (finding, prospect_of(world.view, world.row)):
        assert "Docker Compose" in said.text
        assert "meshswarm volume takeover data" == said.command
    world.do(AcceptLoss(id=world.row.id, takeover=world.row.takeover.number))
    if not policy.streams:  # a mirror's standby makes its offer only after the consent
        world.offer(B)
    assert ({"db.1": "b"}, None) == (world.running(), world.row.last_switch.lost_ms)


def test_after_down_the_copy_is_synchronous_only_while_the_primary_is_heard(world):
    remove_service(world)
    lose_primary(world)
    assert CopyState.BEHIND is world.row.standby(B.id).state
    world.revive(A)
    world.wait(1_000)
    assert (None, CopyState.WHOLE) == (world.row.takeover, world.row.standby(B.id).state)


@pytest.mark.parametrize(
    ("kind", "kept"), [(ConditionKind.ENGINE, "ac"), (ConditionKind.LINK, "c")]
)
def test_an_unhealthy_primary_keeps_its_data_unless_commits_would_wait_for_its_link(
    world, kind, kept
):
    world.make_unhealthy(A, kind)
    world.wait(2_000)
    world.take_last_snapshot()
    world.offer(B)
    assert (kept, C.id) == (world.standbys(), world.row.stream.candidate)
    world.do(naming(world, C))
    assert "c" == world.standbys()


@pytest.mark.parametrize("by_s", [0, 1, 60])
def test_a_drained_node_serves_again_if_the_new_primary_is_lost_before_the_next_copy(world, by_s):
    world.slow = {C.id}
    world.do(UpdateNode(node_id=A.id, availability=Availability.DRAIN, drain_s=by_s))
    world.take_last_snapshot()
    world.offer(B)
    world.do(naming(world, A))
    reasons = unrest(ClusterHealth(world.view, []), world.view)
    assert ["a standby of data is being replaced"] == list(reasons)

    world.kill(B)
    world.wait(9_000)
    world.offer(A)
    world.wait(100_000)

    assert ({"db.1": "a"}, 0) == (world.running(), world.row.last_switch.lost_ms)

    world.slow.clear()
    world.work()
    world.do(naming(world, C))
    assert C.id == world.row.takeover.target


def leavers(world, by_ms, *nodes, **fields):
    fields |= {"role": MemberRole.WORKER, "public_key": b"", "leaves_by_ms": by_ms}
    members = Map({node.id: Member(id=node.id, name=node.name, **fields) for node in nodes})
    workers = {x.id: evolve(world.view.nodes[x.id], role=NodeRole.WORKER) for x in nodes}
    view = evolve(world.view, members=members, nodes=Map({**world.view.nodes, **workers}))
    return list(gone(view, ConfState(voters=frozenset()), LivenessPolicy(), world.now_ms))


@pytest.mark.parametrize("end", ["copied", "stuck", "lost", "drained", "late", "unused"])
@pytest.mark.parametrize("node", [A, B], ids=["primary", "standby"])
def test_a_node_leaves_the_cluster_once_its_copy_is_replaced_or_cannot_be(world, node, end):
    began_ms = world.now_ms
    world.propose(UpdateNode(node_id=node.id, availability=Availability.DRAIN))
    if node is A:
        world.work()
        world.take_last_snapshot()
        world.offer(B)
    assert not leavers(world, began_ms, node)
    assert leavers(world, began_ms, node, is_expelled=True)

    world.work()
    if end == "copied":
        world.do(naming(world, C))
    elif end == "stuck":
        world.do(standby_report(world.row, C.id, obstacle="no room"))
    elif end == "lost":
        world.kill(C)
        world.wait(20_000)
    elif end == "drained":
        world.do(UpdateNode(node_id=C.id, availability=Availability.DRAIN))
    elif end == "late":
        world.wait(3_600_000)
    else:
        remove_service(world)
    assert leavers(world, began_ms, node)


def test_nobody_is_told_to_activate_a_standby_that_is_being_replaced(world):
    world.slow = {C.id}
    world.do(UpdateNode(node_id=B.id, availability=Availability.DRAIN))
    (found,) = (finding for finding in findings(world.view, world.now_ms) if "on b" in finding.text)
    assert (True, "") == ("being replaced because b is drained" in found.text, found.command)
    world.kill(C)
    world.wait(30_000)
    assert "meshswarm node activate b" in {x.command for x in findings(world.view, world.now_ms)}
    member = Member(id=B.id, name="b", role=MemberRole.WORKER, public_key=b"", leaves_by_ms=0)
    said = map(str, findings(evolve(world.view, members=Map({B.id: member})), world.now_ms))
    assert any("b is leaving the cluster" in notice and "activate" not in notice for notice in said)


def test_two_standbys_that_leave_do_not_count_on_each_other():
    world = StandbyWorld(A, B, C, fourth := pooled("d"))
    world.slow = {fourth.id}
    world.deploy(stateful("db", "data", standby=StandbyPolicy(copies=2)))
    for node in (B, C):
        world.do(UpdateNode(node_id=node.id, availability=Availability.DRAIN))
    assert ("bcd", []) == (world.standbys(), leavers(world, world.now_ms, B, C))


@pytest.mark.parametrize("is_expelled", [False, True])
def test_the_only_standby_does_not_leave_while_the_primary_falls_silent(world, is_expelled):
    world.slow = {C.id}
    world.do(UpdateNode(node_id=B.id, availability=Availability.DRAIN))
    world.kill(A)
    by_ms = world.now_ms + RemoveMember(member_id=B.id).grace_ms
    for _ in range(6):
        assert not leavers(world, by_ms, B, is_expelled=is_expelled)
        world.wait(1_000)
    assert not leavers(world, world.now_ms, B, is_expelled=is_expelled)


@pytest.mark.parametrize("kind", [ConditionKind.ENGINE, ConditionKind.BROKEN_POOL, None])
def test_an_expelled_standby_stays_for_its_takeover(world, kind):
    world.slow = {C.id}
    if kind is None:
        world.propose(UpdateNode(node_id=A.id, availability=Availability.DRAIN))
        world.work()
    else:
        world.make_unhealthy(A, kind)
    assert world.row.takeover
    assert not leavers(world, world.now_ms, B, is_expelled=True)


def test_the_last_copy_of_data_that_is_gone_keeps_its_node_in_the_cluster(world):
    world.do(primary_report(world.row, obstacle=f"{DATA_GONE} data"))
    (reason,) = groups_keeping(world.view, B.id)
    assert "b has the last copy of data" in reason.text


@pytest.mark.parametrize(
    ("kind", "moves"),
    [(ConditionKind.ENGINE, True), (ConditionKind.BROKEN_POOL, True), (ConditionKind.LINK, False)],
)
def test_a_drained_standby_takes_over_only_from_a_primary_that_cannot_serve(world, kind, moves):
    world.slow = {C.id}
    world.do(UpdateNode(node_id=B.id, availability=Availability.DRAIN, drain_s=1))
    world.make_unhealthy(A, kind)
    world.wait(2_000)
    if world.row.is_seized:
        world.do(ReportFenced(id=world.row.id, node_id=A.id, takeover=1))
        world.offer(B)
    elif world.row.takeover:
        world.take_last_snapshot()
        world.offer(B)
    assert {"db.1": "b" if moves else "a"} == world.running()


def test_no_copy_is_said_to_be_under_way_while_the_database_cannot_start(world):
    world.slow.add(B.id)
    world.do(naming(world, None))
    world.do(standby_report(world.row, B.id, CopyState.COPYING))
    assert "is under way" in str(list(findings(world.view, world.now_ms)))
    for _ in range(2):
        (task,) = (task for task in world.view.tasks.values() if task.is_healthy)
        world.report(task, TaskState.FAILED)
        world.work()
    said = str(list(findings(world.view, world.now_ms)))
    assert "the copy of data on b cannot be made until PostgreSQL runs again" in said
