"""A volume group may have no copy yet, and that costs its service nothing."""

import pytest
from attrs import evolve

from meshswarm.actions.hosts.reboot import _due_copies
from meshswarm.control.nodes.kept_tasks import awaited_tasks, is_kept
from meshswarm.features.alerts.decide.firing import firing
from meshswarm.model.node import Availability, NodeRole
from meshswarm.model.placement import Affinity, Placement
from meshswarm.model.service import Dependency
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.reports.problems.codes import ADVICE, WARNING, Code
from meshswarm.reports.problems.listing import problems_in
from meshswarm.store.commands import RegisterNode, UpdateNode
from meshswarm.store.topics.nodes import AnnounceShutdown
from tests.support.standby_world import ONE_COPY, A, B, StandbyWorld, pooled, stateful

STREAM = StandbyPolicy(streams=True)
BARE = pooled("0", "it lacks btrfs")
"""Its name lets it win among equal nodes."""
NEAR_DB = Placement(affinities=(Affinity(service="db"),))

both_kinds = pytest.mark.parametrize("policy", [ONE_COPY, STREAM], ids=["snapshots", "stream"])


def world_of(*nodes, policy=ONE_COPY):
    world = StandbyWorld(*nodes)
    world.deploy(stateful("db", "data", standby=policy))
    return world


def of_standby(world):
    found = problems_in(world.view, world.now_ms)
    return [
        (problem.code, problem.severity) for problem in found if problem.code.check == "standby"
    ]


def live(world):
    return [task for task in world.view.tasks.values() if task.is_live]


@both_kinds
def test_the_missing_copy_of_the_only_node_is_advice(policy):
    world = world_of(A, policy=policy)
    world.wait(3_600_000)
    assert {"db.1": "a"} == world.running()
    assert [(Code.STANDBY_MISSING, ADVICE)] == of_standby(world)
    assert not list(firing(world.view, world.now_ms))


def test_it_is_a_warning_beside_a_node_that_cannot_keep_a_copy():
    assert [(Code.STANDBY_MISSING, WARNING)] == of_standby(world_of(A, BARE))


@both_kinds
def test_a_second_node_gets_a_copy_without_a_restart(policy):
    world = world_of(A, policy=policy)
    before = live(world)
    own = {"node_id": B.id, "name": B.name, "role": B.role, "address": B.address, "labels": {}}
    world.do(RegisterNode(incarnation=1, description=B.description, **own))
    assert ("b", before) == (world.standbys(), live(world))


@pytest.mark.parametrize("others", [(), (BARE,)], ids=["alone", "beside a node without a pool"])
def test_no_shutdown_drain_or_reboot_waits_for_a_move(others):
    world = world_of(A, *others)
    assert 0 == _due_copies(world.view, world.row)
    world.do(AnnounceShutdown(node_id=A.id, incarnation=A.incarnation))
    assert [] == awaited_tasks(world.view, A.id)

    world = world_of(A, *others)
    world.do(UpdateNode(node_id=A.id, availability=Availability.DRAIN))
    assert [True] == [is_kept(world.view, task) for task in live(world)]


@both_kinds
def test_the_task_is_kept_while_its_node_is_silent(policy):
    world = world_of(A, BARE, policy=policy)
    before = [task.id for task in live(world)]
    world.kill(A)
    world.wait(600_000)
    world.revive(A)
    world.change_leader()
    world.wait(60_000)
    assert (before, None) == ([task.id for task in live(world)], world.row.takeover)


def test_volume_groups_join_without_a_standby():
    world = world_of(A)
    world.deploy(stateful("web", "files"))
    world.deploy(stateful("web", "files", "data"))
    world.wait(60_000)
    assert ("data", "files") == world.row.names
    assert {"db.1": "a", "web.1": "a"} == world.running()


def test_a_volume_group_changes_its_kind_without_a_standby():
    world = world_of(A)
    for policy in (STREAM, ONE_COPY):
        world.deploy(stateful("db", "data", standby=policy))
        world.wait(60_000)
        assert (policy, {"db.1": "a"}) == (world.row.policy, world.running())


@pytest.mark.parametrize(
    "other",
    [
        stateful("app", standby=None, placement=NEAR_DB),
        stateful("app", "data", standby=None),
        stateful("app", "files", standby=None, placement=NEAR_DB),
        stateful("app", standby=None, network_service="db"),
    ],
    ids=["affinity", "shared volume", "affinity with a volume", "namespace"],
)
def test_new_services_start_on_the_node_that_can_keep_their_set(other):
    world = StandbyWorld(BARE, A)
    world.deploy(other, stateful("db", "data"))
    assert ({"app.1": "a", "db.1": "a"}, A.id) == (world.running(), world.row.primary)


def test_a_service_whose_sidecar_has_the_standby_starts_there_too():
    world = StandbyWorld(BARE, A)
    sidecar = stateful("db", "data", network_service="app", depends_on=(Dependency(service="app"),))
    world.deploy(stateful("app", standby=None), sidecar)
    assert {"app.1": "a", "db.1": "a"} == world.running()


def test_of_two_nodes_the_only_manager_gets_the_volume_group_and_keeps_it_in_a_reboot():
    world = world_of(evolve(A, role=NodeRole.WORKER), B)
    assert ({"db.1": "b"}, "a") == (world.running(), world.standbys())
    world.do(AnnounceShutdown(node_id=B.id, incarnation=B.incarnation))
    assert (None, []) == (world.row.takeover, awaited_tasks(world.view, B.id))

    world.do(UpdateNode(node_id=B.id, availability=Availability.DRAIN))
    assert A.id == world.row.takeover.target
