"""Which services a rehearsal runs, on which data and node, and what they can reach."""

import pytest
from attrs import evolve

from meshswarm.actions.backups.rehearsing import release_of
from meshswarm.errors import Conflict, Denied
from meshswarm.features.backup.decide import rehearsals
from meshswarm.features.backup.decide.copies import all_copies
from meshswarm.features.backup.decide.trials import named_trial, trial_spec
from meshswarm.model.backup import EXCLUDE, LEAST_SHARES, OPEN_MS, REHEARSAL, Rehearsal, TrialResult
from meshswarm.model.entry import ENTRY
from meshswarm.model.file import FileKind, FileUse
from meshswarm.model.network import NetworkUse, Port
from meshswarm.model.oom_scores import EXPENDABLE
from meshswarm.model.resources import Resources
from meshswarm.model.service import Condition, Dependency, RuntimeKind
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.store.assignments import _assignment_of
from meshswarm.store.command_access import check_command
from meshswarm.store.topics.backups import BeginRestores, CloseRestore, MarkOpened
from meshswarm.store.topics.volume_groups import KeepSnapshot
from meshswarm.store.view import View
from tests.features.backup.test_copies import SHOP, of
from tests.features.backup.test_decisions import World
from tests.support.builders import node
from tests.support.standby_world import ONE_COPY, A, StandbyWorld

DB, WEB = of("shop"), of("shop", "web", "files")


def changed(spec, **fields):
    return evolve(spec, task=evolve(spec.task, **fields))


def bind(path, **fields):
    return Mount(kind=MountKind.BIND, source=path, target=path, **fields)


def world_with(*specs, nodes=()):
    world = StandbyWorld(*nodes)
    world.deploy(*specs)
    return world


def planned(world, *specs, copy=None, **options):
    release = Rehearsal(specs=specs)
    return rehearsals.plan_rehearsal(world.view, "abc", "shop", release, copy, **options)


def test_the_data_comes_from_one_volume_group_or_else_from_a_backup():
    joint = [evolve(spec, standby=StandbyPolicy(is_joint=True)) for spec in (DB, WEB)]
    protected, saved = world_with(*joint), World(DB, WEB)
    night = saved.back_up()
    assert protected.row == rehearsals.source_for(protected.view, joint)
    row = planned(saved, DB, WEB, copy=rehearsals.source_for(saved.view, [DB, WEB]))
    assert (night, {"shop_data", "shop_files"}) == (row.backup, {part.name for part in row.parts})
    saved.do(BeginRestores(restores=(row,)))


def test_data_without_a_copy_is_refused_unless_it_is_excluded():
    db = evolve(DB, standby=StandbyPolicy())
    with pytest.raises(Conflict, match=r"standby: auto.*backup enable"):
        rehearsals.source_for(world_with(db, WEB).view, [db, WEB])
    world = world_with(db, cache := evolve(WEB, labels={EXCLUDE: "shop_files"}))
    assert world.row == rehearsals.source_for(world.view, [db, cache])


def test_a_renamed_service_gets_the_data_of_its_volume():
    world = World(DB)
    world.back_up()
    renamed = evolve(DB, name="shop_postgres")
    row = planned(world, renamed, copy=rehearsals.source_for(world.view, [renamed]))
    assert ["shop_data"] == [part.name for part in row.parts]


def test_a_first_deploy_runs_on_empty_volumes_without_a_repository():
    world = StandbyWorld()
    assert rehearsals.source_for(world.view, [DB]) is None
    world.do(BeginRestores(restores=(row := planned(world, DB),)))
    assert ((), ("shop_data",)) == (row.parts, row.empties)


def test_a_trial_reaches_nothing_of_production():
    mounts = (
        Mount(kind=MountKind.VOLUME, source="outside", target="/outside", external=True),
        *(bind("/srv/uploads"), bind("/run/postgresql", read_only=True)),
        bind("/var/run/docker.sock", read_only=True),
    )
    networks, ports = (NetworkUse(name="proxy", external=True),), (Port(target=80, published=80),)
    web = changed(WEB, mounts=mounts, networks=networks, ports=ports)
    task = trial_spec(web, "shop_web.1", planned(StandbyWorld(), web)).task
    assert ["outside.restore-abc-0", None, None] == [mount.source for mount in task.mounts]
    assert ([("trial-abc", True)], ()) == (
        [(x.name, x.internal) for x in task.networks],
        task.ports,
    )


def test_a_sidecar_shares_the_network_of_its_main_containers_trial():
    sidecar = changed(WEB, network_service="shop_db")
    world = StandbyWorld()
    world.do(BeginRestores(restores=(row := planned(world, DB, sidecar),)))
    world.deploy(trial_spec(DB, "shop_db.1", row), trial_spec(sidecar, "shop_web.1", row))
    assert {"shop_db-trial-abc", "shop_web-trial-abc"} == {
        task.service_name for task in world.view.tasks.values() if task.is_healthy
    }


def test_the_trial_of_a_routed_service_must_open_the_port_of_its_route():
    labels = {
        "traefik.http.routers.web.rule": "Host(`shop.example`)",
        "traefik.http.services.web.loadbalancer.server.port": "3000",
    }
    web = evolve(changed(WEB, networks=(NetworkUse(name=ENTRY, internal=True),)), labels=labels)
    world = world_with(evolve(changed(DB, mounts=()), name=ENTRY, stack=None))
    world.do(BeginRestores(restores=(row := planned(world, web),)))
    world.deploy(trial := trial_spec(web, "shop_web.1", row))
    (task,) = world.view.tasks_of(world.view.find_service(trial.name).id)
    assert (3000,) == _assignment_of(world.view, task).route_ports


def test_the_copy_takes_no_reserved_memory():
    large = changed(DB, reservations=Resources(memory_bytes=5 << 30))
    assert A.id == planned(world_with(DB), DB).node_id
    assert A.id != planned(world_with(large), large).node_id
    with pytest.raises(Conflict, match="no node can run the copy"):
        planned(world_with(large, nodes=[A]), large)


def test_services_that_need_the_host_and_stopped_ones_are_left_out():
    others = (
        evolve(changed(WEB, mounts=(bind("/var/run/docker.sock"),)), name="shop_socket"),
        evolve(changed(WEB, runtime=RuntimeKind.PROCESS), name="shop_process"),
        evolve(WEB, name="shop_idle", replicas=0),
    )
    stack = StackSpec(name="shop", services=(DB, *others))
    assert (DB,) == release_of(StandbyWorld().view, stack, set()).specs


def test_a_database_starts_first_and_a_proxy_without_dependencies_last():
    db, proxy, migrate = changed(DB, image="postgres:17"), of("shop", "proxy"), of("shop", "sql")
    web = evolve(WEB, depends_on=(Dependency(service="shop_sql", condition=Condition.COMPLETED),))
    assert [[db], [migrate], [proxy, web]] == rehearsals.stages_of([proxy, web, migrate, db])


def test_a_service_that_started_too_early_is_repeated_but_a_migration_is_not():
    results = {spec.name: TrialResult(service=spec.name) for spec in (DB, WEB)}
    results["shop_web"] = TrialResult(service="shop_web", failure="exited")
    release = Rehearsal(specs=(DB, WEB))
    assert [WEB] == rehearsals.to_repeat(release, [DB, WEB], results)
    assert [] == rehearsals.to_repeat(release, [WEB], results)
    assert [] == rehearsals.to_repeat(evolve(release, migrations=("shop_web",)), [DB, WEB], results)


def test_the_leader_drops_only_the_snapshot_that_a_dead_client_has_left():
    world = StandbyWorld.with_db()
    for label in ("mine", REHEARSAL):
        world.do(KeepSnapshot(id=world.row.id, label=label))
    assert [] == rehearsals.unused_snapshots(world.view, world.now_ms)
    (drop,) = rehearsals.unused_snapshots(world.view, world.now_ms + 2 * OPEN_MS)
    world.do(drop)
    assert ["mine"] == [snapshot.label for snapshot in world.row.kept]


@pytest.mark.parametrize(("after_ms", "failure"), [(0, ""), (2 * OPEN_MS, "it was cancelled")])
def test_a_rehearsal_that_its_client_has_abandoned_is_no_success(after_ms, failure):
    world = World(DB)
    world.back_up()
    row = planned(world, DB, copy=rehearsals.source_for(world.view, [DB]))
    world.do(BeginRestores(restores=(row,)))
    world.do(MarkOpened(id=row.id, attempt=row.attempt))
    world.now_ms += after_ms
    world.do(CloseRestore(id=row.id))
    assert failure == world.view.restores[row.id].failure


def test_a_limited_key_rehearses_only_what_it_may_deploy():
    world = World(DB, bank := of("bank"))
    world.back_up()
    own = planned(world, DB, WEB, copy=rehearsals.source_for(world.view, [DB]))
    for row in (own, planned(world, changed(WEB, mounts=()))):
        check_command(BeginRestores(restores=(row,)), "ci", SHOP, world.view)
    secret = FileUse(kind=FileKind.SECRET, source="bank_key", target="/key")
    for spec in (bank, changed(WEB, files=(secret,)), changed(WEB, mounts=bank.task.mounts)):
        with pytest.raises(Denied):
            check_command(BeginRestores(restores=(planned(world, spec),)), "ci", SHOP, world.view)
    world.do(BeginRestores(restores=(own,)))
    check_command(CloseRestore(id=own.id), "ci", SHOP, world.view)


def test_a_trial_runs_its_hooks_without_privileges_and_yields_the_processors():
    web = changed(WEB, options={"pre_start": [{"command": ["chown"], "privileged": True}]})
    options = trial_spec(web, "shop_web.1", planned(StandbyWorld(), web)).task.options
    assert [{"command": ["chown"], "privileged": False}] == options["pre_start"]
    assert (LEAST_SHARES, EXPENDABLE) == (options["cpu_shares"], options["oom_score_adj"])


def test_a_clone_is_rehearsed_only_on_its_own_node_and_within_the_overlay():
    large = evolve(changed(DB, reservations=Resources(memory_bytes=5 << 30)), standby=ONE_COPY)
    world = world_with(large)
    assert world.row == rehearsals.group_to_clone(world.view, [large])
    world.do(KeepSnapshot(id=world.row.id, label=REHEARSAL))
    (copy,) = all_copies(world.view, {}, {}, {}, {})
    assert A.id != planned(world, large, copy=copy).node_id
    with pytest.raises(Conflict, match="no node can run the copy"):
        planned(world, large, copy=copy, must_clone=True)
    with pytest.raises(Conflict, match="outside the overlay"):
        rehearsals.clone_node(StandbyWorld(node("a")).view, world.row)


def test_a_trial_has_the_host_name_that_its_data_was_written_under():
    world, row = world_with(DB), planned(StandbyWorld(), DB)
    (task,) = (x for x in world.view.tasks.values() if x.service_name == DB.name and x.is_live)
    for view in world.view, View():  # a new cluster has no task yet
        trial = named_trial(view, DB, "shop_db.1", row)
        assert task.hostname == trial.task.options["hostname"]
