"""Test the refusals and notes of a deploy about standbys, and the snapshots of releases."""

import asyncio
import re
from unittest.mock import AsyncMock, Mock

import pytest
from attrs import evolve

from meshswarm.actions.checks import volume_groups as checks
from meshswarm.actions.stacks.revisions import add_rollback_hint
from meshswarm.actions.standby import snapshots
from meshswarm.errors import Denied, MeshswarmError
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.placement import Affinity, Placement
from meshswarm.model.volume import HeldVolumes
from meshswarm.model.volume_group import CopyState, PoolFacts, StandbyPolicy
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import PutStack
from meshswarm.store.topics.stack_revisions import RollBackStack
from meshswarm.store.topics.volume_groups import KeepSnapshot
from tests.cli.volumes.standby_cluster import DB, PLAIN, STANDBY

CONFLICT = 6
NEW_DB = DB.replace("db:1", "db:2")
BESIDE = "image: web, volumes: ['data:/data', '/srv/web:/web']"


def with_keys(keys, more=""):
    return f"{PLAIN}, x-meshswarm: {{volumes: {{{keys}}}{more}}}"


@pytest.mark.parametrize(
    ("services", "said"),
    [
        ({"db": f"image: db, {STANDBY}"}, "has no named volume"),
        ({"db": f"{DB}, network_mode: host"}, "t_db uses the host's network"),
        ({"db": f"{DB}, deploy: {{mode: global}}"}, "t_db is global"),
        (
            {"db": with_keys("standby: true", ", placement: {together: false}") + ", scale: 2"},
            "would have t_data on several nodes",
        ),
        ({"db": with_keys("standby: true, on_lost_node: empty")}, "remove `on_lost_node`"),
        ({"db": with_keys("standby: true", ", stop_after: 30s")}, "remove `stop_after`"),
        (
            {"db": "command: [db], x-meshswarm: {runtime: process, volumes: {standby: true}}"},
            "t_db is a plain process",
        ),
        (
            {"db": DB, "web": BESIDE},
            "t_web, which moves with t_db, keeps data in the path /srv/web",
        ),
        ({"db": DB.replace("'data:/data'", "'data:/data', 'more:/m'")}, "keeps data in t_more"),
        ({"db": DB, "all": f"{PLAIN}, deploy: {{mode: global}}"}, "t_all is global and mounts"),
        (
            {"db": f"{DB}, deploy: {{placement: {{constraints: [node.hostname==n4]}}}}"},
            "n2 lacks node.hostname==n4, so it cannot run t_db",
        ),
    ],
)
def test_a_standby_that_could_not_take_over_is_refused(cluster, services, said):
    volumes = "data: {}, more: {driver_opts: {type: none, o: bind, device: /srv/more}}"
    assert CONFLICT == cluster.deploy(volumes=volumes, **services), cluster.err
    assert said in cluster.err
    assert not cluster.view.services


def test_replicas_with_their_own_volumes_get_their_own_volume_groups(cluster):
    volumes = "data: {name: 'data-{{.Task.Slot}}'}"
    assert 0 == cluster.deploy(volumes=volumes, db=f"{DB}, deploy: {{replicas: 2}}"), cluster.err
    assert {("data-1",), ("data-2",)} == {
        group.names for group in cluster.view.volume_sets.values()
    }


def test_the_limits_are_refused(cluster, monkeypatch):
    monkeypatch.setattr(checks, "MAX_VOLUME_GROUPS", 1)
    assert CONFLICT == cluster.deploy(db=DB, two=DB.replace("data:", "more:"))
    assert "more than 1 volume groups" in cluster.err
    monkeypatch.setattr(checks, "MAX_VOLUMES", 1)
    assert CONFLICT == cluster.deploy(db=DB.replace("'data:/data'", "'data:/data', 'more:/m'"))
    assert "more than 1 volumes" in cluster.err


def test_data_must_be_on_one_node_that_has_a_pool(cluster):
    assert 0 == cluster.deploy(db=PLAIN)
    assert "because: the data of db has no standby" in cluster.err
    cluster.describe("n1", volume_pool=PoolFacts(mirror_obstacle="install xfsprogs"))
    assert CONFLICT == cluster.deploy(db=DB)
    assert "t_data on n1 cannot get a standby there" in cluster.err
    assert "install xfsprogs" in cluster.err
    old = HeldVolumes(service="t_old", slot="1", node_id="idn3", names=("t_data",))
    cluster.view = evolve(cluster.view, held_volumes=cluster.view.held_volumes.set(old.key, old))
    assert CONFLICT == cluster.deploy(db=DB)
    assert "t_data on n1 and t_data on n3" in cluster.err


def test_a_deploy_warns_of_late_writes_to_shared_storage(cluster):
    volumes = "data: {}, nfs: {driver_opts: {type: nfs, o: addr=nas, device: ':/x'}}"
    services = {
        "db": DB.replace("'data:/data'", "'data:/data', 'nfs:/wal'"),
        "writer": "image: web, restart: always, volumes: ['nfs:/files']",
        "reader": "image: web, restart: always, volumes: ['nfs:/files:ro']",
    }
    assert 0 == cluster.deploy(volumes=volumes, **services), cluster.err
    warned = re.findall(r"(\w+) writes to shared storage at (\S+):", cluster.err)
    assert [("t_db", "/wal"), ("t_writer", "/files")] == warned


TWO = DB.replace("data:", "more:")
BOTH = "image: web, volumes: ['data:/a', 'more:/b']"
NEAR = TWO.replace("{volumes:", "{placement: {affinity: [db]}, volumes:")


@pytest.mark.parametrize("services", [{"two": TWO, "web": BOTH}, {"two": NEAR}])
def test_one_deploy_joins_the_volume_groups_of_two_nodes_and_waits_for_that(cluster, services):
    assert 0 == cluster.deploy(db=DB, two=TWO)
    assert 2 == len({row.primary for row in cluster.view.volume_sets.values()})
    assert 0 == cluster.deploy(db=DB, **services), cluster.err
    assert re.search(r"t_\w+ joins t_\w+ on n\d: t_\w+ will be restarted once", cluster.err)
    assert "no node can take them over until their common copy is in sync" in cluster.err
    assert ("t_data", "t_more") == cluster.group.names
    assert 2 + len(services) == len(cluster.started)
    assert CONFLICT == cluster.run("stack rollback t --with-data --yes")
    assert "changed its volume group after revision 1, and would be empty" in cluster.err


def test_a_join_that_would_delete_snapshots_is_refused(cluster):
    assert 0 == cluster.deploy(db=DB, two=TWO)
    for volume in ("t_data", "t_more"):
        assert 0 == cluster.run(f"volume snapshot create {volume}")
    assert CONFLICT == cluster.deploy(db=DB, two=TWO, web=BOTH)
    assert "which deletes its snapshots" in cluster.err
    assert 2 == len(cluster.started)


def test_a_join_that_would_leave_unnamed_volumes_behind_is_refused(cluster):
    assert 0 == cluster.deploy(db=DB, two=TWO)
    held = cluster.view.held_volumes["t_two.1"]
    held = evolve(held, unnamed_of=cluster.view.service_ids["t_two"])
    cluster.view = evolve(cluster.view, held_volumes=cluster.view.held_volumes.set(held.key, held))
    assert CONFLICT == cluster.deploy(db=DB, two=NEAR)
    assert "t_more would move without the unnamed volumes of t_two.1" in cluster.err


def test_a_volume_group_that_follows_another_does_not_move_alone(cluster):
    assert 0 == cluster.deploy(db=DB, two=TWO)
    for volume in ("t_data", "t_more"):
        assert 0 == cluster.run(f"volume snapshot create {volume}")
    assert 0 == cluster.deploy(db=DB, two=NEAR), cluster.err
    assert "copied separately while t_more has snapshots" in cluster.err
    assert CONFLICT == cluster.run("volume move t_more --to n3")
    assert "meshswarm volume move t_data --to n3" in cluster.err


def test_only_one_of_two_streamed_databases_may_have_an_affinity(cluster):
    assert 0 == cluster.deploy(db=DB, two=TWO)
    db, two = (service.spec for service in cluster.view.services_of("t"))
    near = Placement(affinities=(Affinity(service="t_web"),))
    specs = [
        evolve(spec, standby=StandbyPolicy(streams=True), task=evolve(spec.task, placement=near))
        for spec in (db, two)
    ]
    web = evolve(db, name="t_web", standby=None, task=evolve(db.task, mounts=()))
    faults = checks._Layout(cluster.view, [*specs, web]).faults()
    assert any(
        "have `standby: postgres` and an affinity" in conflict.message for _, conflict in faults
    )


def test_autoscaling_is_refused_for_a_known_database(cluster):
    assert 0 == cluster.deploy(db="image: redis, volumes: ['data:/data']"), cluster.err
    assert CONFLICT == cluster.run("service autoscale t_db --max 3 --cpu 50%")
    assert "several replicas on t_data" in cluster.err
    assert cluster.view.find_service("t_db").spec.autoscale is None


def test_a_volume_that_is_whole_needs_no_merge(cluster):
    assert 0 == cluster.deploy(db=f"{PLAIN}, scale: 2"), cluster.err
    assert 0 == cluster.run("volume move t_data --merge"), cluster.err
    assert ("unchanged" in cluster.out, len(cluster.view.volume_transfers)) == (True, 0)


def test_a_running_set_can_be_deployed_without_its_nodes(guarded):
    guarded.down = {"n2"}
    guarded.settle()
    assert 0 == guarded.deploy(db=NEW_DB), guarded.err
    assert "warning" not in guarded.err
    for name in ("n2", "n3"):
        guarded.describe(name, volume_pool=PoolFacts(obstacle="its disk is gone"))
    assert 0 == guarded.deploy(db=DB), guarded.err


def test_a_volume_group_needs_only_one_node_that_can_keep_it(cluster):
    pinned = f"{DB}, deploy: {{placement: {{constraints: [node.hostname==n1]}}}}"
    assert 0 == cluster.deploy(db=pinned), cluster.err
    assert [()] == [group.standbys for group in cluster.view.volume_sets.values()]
    assert "warning: t_data gets no standby: n2 lacks node.hostname==n1" in cluster.err
    assert "will keep a standby copy" not in cluster.err
    assert 0 == cluster.deploy(db=with_keys("standby: 3")), cluster.err
    assert "warning: t_data gets only 2 of 3 standbys: add a node" in cluster.err


def test_a_plan_announces_the_restarts_and_a_deploy_waits_for_them(cluster):
    assert 0 == cluster.deploy(db=PLAIN)
    assert 0 == cluster.deploy("plan", db=DB), cluster.err
    assert "standby.copies none -> 1" in cluster.out
    assert "t_db will be restarted once" in cluster.err
    cluster.copy_state = CopyState.COPYING
    assert 0 == cluster.deploy(db=DB)
    assert 2 == len(cluster.started)
    assert "once its standby copy is in sync, t will survive" in cluster.err
    assert "does not survive" not in cluster.err

    assert 0 == cluster.run("volume snapshot create t_data")
    assert 0 == cluster.deploy("plan", db=PLAIN)
    assert "t_db will be restarted once" in cluster.err
    assert "this deletes the copy on n2" in cluster.err
    assert "1 snapshot" not in cluster.err, "the nodes retain it"
    assert 0 == cluster.deploy(db=PLAIN)
    assert 3 == len(cluster.started)


def test_unnamed_volumes_get_a_name(cluster):
    assert 0 == cluster.deploy("plan", db=DB.replace("'data:/data'", "'data:/data', /cache"))
    assert "standby copy of t_data and t_db_cache_1" in cluster.err


def test_the_keys_survive_config_updates_and_rollbacks(cluster):
    assert 0 == cluster.deploy(db=with_keys("standby: 2, max_loss: 10s"))
    assert 0 == cluster.run(f"compose config -f {cluster.folder}/compose.yml")
    assert {"standby: 2", "max_loss: 10s"} <= {line.strip() for line in cluster.out.splitlines()}
    for line in ("service update t_db --env-add A=1", "service rollback t_db"):
        assert 0 == cluster.run(line), cluster.err
        assert (
            StandbyPolicy(copies=2, max_loss_s=10, allows_loss=True)
            == cluster.view.find_service("t_db").spec.standby
        )


def test_only_a_deploy_that_starts_other_tasks_takes_a_snapshot_first(guarded):
    assert 0 == guarded.deploy(db=DB)
    assert () == guarded.group.kept
    guarded.proposed.clear()
    assert 0 == guarded.deploy(db=DB, migrate="image: app, command: [finish], restart: 'no'")
    assert [KeepSnapshot, PutStack] == [type(command) for command in guarded.proposed]
    assert [("t", 1, True)] == [(k.stack, k.stack_revision, k.is_taken) for k in guarded.group.kept]


def test_a_snapshot_of_code_that_was_changed_by_hand_belongs_to_no_revision(guarded):
    assert 0 == guarded.run("service update t_db --env-add A=1"), guarded.err
    assert 0 == guarded.deploy("deploy --no-rollback-on-failure", db=NEW_DB)
    assert [1, None] == [row["stack_revision"] for row in guarded.rows("volume snapshot ls")]


def test_without_a_snapshot_a_deploy_is_refused_and_an_update_warns(guarded, monkeypatch):
    monkeypatch.setattr(snapshots, "TAKE_S", 0)
    guarded.takes_snapshots = False
    assert CONFLICT == guarded.deploy(db=NEW_DB)
    assert "--no-snapshot" in guarded.err
    assert ("db:1", ()) == (guarded.view.find_service("t_db").spec.task.image, guarded.group.kept)
    assert 0 == guarded.deploy("deploy --no-snapshot", db=NEW_DB)
    assert 0 == guarded.run("service update t_db --env-add A=1")
    assert "warning: t_data gets no snapshot" in guarded.err


@pytest.mark.parametrize("db_waits", [False, True])
def test_code_and_data_return_together_and_the_migration_runs_again(cluster, db_waits):
    def release(number):
        done = "depends_on: {migrate: {condition: service_completed_successfully}}"
        return cluster.deploy(
            db=DB.replace("db:1", f"db:{number}") + (f", {done}" if db_waits else ""),
            migrate=f"image: 'app:{number}', command: [finish], restart: 'no'",
            web=f"image: 'app:{number}', {done}",
        )

    assert 0 == release(1), cluster.err
    cluster.settle(20)
    assert 0 == release(2), cluster.err
    cluster.settle(20)
    cluster.proposed.clear()
    assert 0 != cluster.run("stack rollback t --with-data")
    assert "without all later writes" in cluster.err
    assert [] == cluster.proposed

    assert 0 == cluster.run("stack rollback t --with-data --yes"), cluster.err
    assert [RollBackStack] == [type(command) for command in cluster.proposed]
    runs = [(image, epoch) for name, image, epoch in cluster.started if name == "t_db"]
    assert [("db:1", 1), ("db:2", 1), ("db:1", 2)] == runs
    assert 0 == release(2)
    migrations = [image for name, image, _ in cluster.started if name == "t_migrate"]
    assert ["app:1", "app:2", "app:1", "app:2"] == migrations


@pytest.mark.parametrize("flag", ["", "--no-rollback-on-failure"], ids=["automatic", "by hand"])
def test_after_a_rollback_the_data_returns_to_the_moment_before_the_failed_release(cluster, flag):
    def release(number, command="finish"):
        done = "depends_on: {migrate: {condition: service_completed_successfully}}"
        migrate = f"image: 'app:{number}', command: [{command}], restart: 'no'"
        web = f"image: 'app:{number}', {done}"
        return cluster.deploy(f"deploy {flag}", db=DB, migrate=migrate, web=web)

    for number in (1, 2):
        assert 0 == release(number), cluster.err
        cluster.settle(20)
    assert (1 if flag else 9) == release(3, "fail"), cluster.err
    assert "t_migrate has run, and its changes to the data remain" in cluster.err
    if flag:
        assert 0 == cluster.run("stack rollback t"), cluster.err
    else:
        assert cluster.err.endswith("meshswarm rollback -p t --with-data")
    newest = cluster.group.kept[-1]

    assert 0 == cluster.run("rollback -p t --with-data --yes"), cluster.err

    assert {cluster.group.id: newest.name} == cluster.proposed[-1].snapshots
    assert "app:2" == cluster.view.find_service("t_web").spec.task.image


def test_no_replica_keeps_the_new_code_for_the_old_data(cluster):
    volumes = "data: {name: 'data-{{.Task.Slot}}'}"
    replicas = "deploy: {replicas: 2, rollback_config: {parallelism: 1, delay: 30s}}"
    for db in (DB, NEW_DB):
        assert 0 == cluster.deploy(volumes=volumes, db=f"{db}, {replicas}"), cluster.err
        cluster.settle(20)
    cluster.started.clear()
    assert 0 == cluster.run("stack rollback t --with-data --yes"), cluster.err
    assert [("t_db", "db:1", 2)] * 2 == cluster.started


def test_a_rollback_with_data_changes_nothing_if_the_data_cannot_return(guarded):
    assert 0 == guarded.deploy("deploy --no-snapshot", db=NEW_DB)
    assert CONFLICT == guarded.run("stack rollback t --with-data --to 1 --yes")
    assert "t_data has no snapshot from the end of stack revision 1" in guarded.err
    assert 0 == guarded.deploy(db=DB)
    guarded.copy_state, guarded.down = CopyState.COPYING, {"n1"}
    guarded.settle()
    assert CONFLICT == guarded.run("stack rollback t --with-data --to 2 --yes")
    assert "db:1" == guarded.view.find_service("t_db").spec.task.image


def test_a_rollback_does_not_take_the_data_of_a_removed_stack_of_the_same_name(guarded):
    assert 0 == guarded.deploy(db=NEW_DB)
    assert 0 == guarded.run("stack rm t")
    guarded.settle()
    assert 0 == guarded.deploy(db=DB)
    guarded.settle(20)
    assert 0 == guarded.deploy("deploy --no-snapshot", db=NEW_DB)
    assert CONFLICT == guarded.run("stack rollback t --with-data --to 1 --yes")
    assert "t_data has no snapshot from the end of stack revision 1" in guarded.err


def test_a_rollback_of_one_stack_cannot_restore_the_data_of_another(guarded):
    command = RollBackStack(name="other", to=1, snapshots={guarded.group.id: "kept-1-1"})
    with pytest.raises(Denied, match="t_data belongs to stack t"):
        check_command(
            command, "ci", Access(role=AccessRole.DEPLOY, stacks=("other",)), guarded.view
        )


@pytest.mark.parametrize("flag", ["", "--no-snapshot"])
def test_a_failed_release_names_the_rollback_with_data_if_it_has_a_snapshot(guarded, flag):
    guarded.settle(20)
    assert 0 == guarded.deploy(f"deploy {flag}", db=NEW_DB)
    error, client = MeshswarmError("it failed"), Mock(read=AsyncMock(return_value=guarded.view))
    asyncio.run(add_rollback_hint(client, error, "t", 2))
    assert (not flag) == ("rollback -p t; with --with-data, the data returns too" in error.hint)
