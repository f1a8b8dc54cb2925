"""Test sequences of Compose's commands against the real controllers, with ideal agents."""

import asyncio
import re

import pytest
from attrs import evolve

from meshswarm.actions.backups import restoring
from meshswarm.actions.logs.choice import later_tasks
from meshswarm.actions.stacks.project import load_stack
from meshswarm.actions.standby import takeovers
from meshswarm.cli.git import rows as git_rows
from meshswarm.errors import MeshswarmError
from meshswarm.features.compose_projects.messages import OldContainer, Sight
from meshswarm.model.backup import Backup, Import, Part, PartKind, Restore
from meshswarm.model.host_data import Content, PathLook
from meshswarm.model.task import TaskState
from meshswarm.model.volume_group_messages import CopyStatus
from meshswarm.store.commands import SetGrace
from tests.cli.volumes.standby_cluster import DB, PLAIN
from tests.support.git_world import GitWorld

CONFLICT = 6
CHAIN = {
    "z": "image: db, restart: 'no'",
    "m": "image: m, command: [finish], restart: 'no', depends_on: [z]",
    "a": "image: web, depends_on: {m: {condition: service_completed_successfully}}",
}
"""The app needs its database only through a migration, and the names sort the other way round."""


def with_data(host, **more):
    return Sight(looks={"t_data": PathLook(content=Content.DATA, identity=host)}, **more)


def running(cluster):
    tasks = (x for x in cluster.view.tasks.values() if x.status.state is TaskState.RUNNING)
    return {task.service_name: cluster.view.nodes[task.node_id].name for task in tasks}


def stages(cluster):
    """Return the different sets of running services during the next seconds."""
    seen = []
    for _ in range(8):
        cluster.settle(1)
        seen.append(tuple(sorted(running(cluster))))
    return list(dict.fromkeys(seen))


@pytest.mark.parametrize("line", ["stop -d -p t", "stack rm -d t"])
def test_the_database_outlives_the_app_behind_a_migration(cluster, line):
    assert 0 == cluster.deploy(**CHAIN), cluster.err
    cluster.on_change = lambda view: view
    assert 0 == cluster.run(line), cluster.err
    assert [("t_z",), ()] == stages(cluster)


def test_stop_keeps_the_tasks_for_their_logs_and_start_keeps_the_order(cluster):
    assert 0 == cluster.deploy(**CHAIN), cluster.err
    tasks = set(cluster.view.tasks)
    assert 0 == cluster.run("stop -t 3 -p t"), cluster.err
    cluster.settle()
    assert (tasks, {}) == (set(cluster.view.tasks), running(cluster))
    assert {3, None} == {task.grace_s for task in cluster.view.tasks.values()}
    cluster.on_change = lambda view: view
    assert 0 == cluster.run("start -d -p t a"), cluster.err
    assert [("t_z",), ("t_a", "t_z")] == stages(cluster)


@pytest.mark.parametrize("line", ["restart -p t", "up -d --force-recreate -p t z a --pull never"])
def test_new_tasks_start_in_the_order_of_dependencies(cluster, line, monkeypatch):
    monkeypatch.chdir(cluster.folder)
    assert 0 == cluster.deploy(**CHAIN), cluster.err
    cluster.started.clear()
    assert 0 == cluster.run(line), cluster.err
    assert ["t_z", "t_a"] == [name for name, *_ in cluster.started]


def test_a_changed_app_waits_for_the_database_that_is_recreated_with_it(cluster, monkeypatch):
    monkeypatch.chdir(cluster.folder)
    assert 0 == cluster.deploy(**CHAIN), cluster.err
    (file,) = cluster.folder.glob("compose.y*")
    file.write_text(file.read_text().replace("image: web", "image: web2"))
    cluster.started.clear()
    assert 0 == cluster.run("up -d --force-recreate -p t --pull never"), cluster.err
    assert ["t_z", "t_m", "t_a"] == [name for name, *_ in cluster.started]


@pytest.mark.parametrize("ending", ["down z -p t", "stop -p t"])
def test_no_deps_waits_for_no_service_that_is_absent_or_stopped(cluster, ending, monkeypatch):
    monkeypatch.chdir(cluster.folder)
    assert 0 == cluster.deploy(**CHAIN), cluster.err
    assert 0 == cluster.run(ending), cluster.err
    cluster.started.clear()
    assert 0 == cluster.run("up -d --no-deps a -p t --pull never"), cluster.err
    assert ["t_a"] == [name for name, *_ in cluster.started]


def test_down_of_a_service_takes_its_dependents_and_can_be_repeated(cluster, monkeypatch):
    monkeypatch.chdir(cluster.folder)
    assert 0 == cluster.deploy(**CHAIN), cluster.err
    assert [0, 0, 5] == [cluster.run(f"down -p t {name}") for name in ("m", "m", "typo")]
    assert {"t_z"} == set(cluster.view.service_ids)


def test_a_stopped_service_has_no_address(cluster):
    assert 0 == cluster.deploy(web="image: web, ports: ['8080:80']"), cluster.err
    assert [0, CONFLICT] == [cluster.run(line) for line in ("stop -p t", "port t_web 80")]
    assert "meshswarm start t_web" in cluster.err


def test_a_pause_by_hand_does_not_fail_a_later_deploy(cluster):
    web = "image: 'web:{}', deploy: {{replicas: 9}}"
    assert 0 == cluster.deploy(web=web.format(1))
    assert 0 == cluster.deploy("deploy -d", web=web.format(2))
    assert 0 == cluster.run("service pause t_web"), cluster.err
    assert 0 == cluster.deploy(web=web.format(2), other="image: other"), cluster.err
    assert "t_web is paused by hand" in cluster.err
    assert "runs as the file says" not in cluster.err


def test_data_rolls_back_after_a_release_has_added_a_volume(guarded):
    assert 0 == guarded.deploy(db=DB.replace("'data:/data'", "'data:/data', 'more:/m'"))
    guarded.settle()
    epoch = guarded.group.epoch
    assert 0 == guarded.run("stack rollback t --with-data --yes"), guarded.err
    assert "t_more came later, and will be empty" in guarded.err
    assert (epoch + 1, {"t_db": "n1"}) == (guarded.group.epoch, running(guarded))


def test_a_rollback_with_data_runs_the_migration_after_the_database_is_back(cluster):
    def release(version):
        migration = CHAIN["m"].replace("image: m", f"image: 'm:{version}'")
        app = f"{CHAIN['a']}, volumes: ['data:/data']"
        assert 0 == cluster.deploy(z=DB, m=migration, a=app), cluster.err
        cluster.settle()

    release(1)
    release(2)
    cluster.started.clear()
    assert 0 == cluster.run("stack rollback t --with-data --yes"), cluster.err
    assert ["t_z", "t_m"] == [name for name, *_ in cluster.started if name != "t_a"]


def test_a_volume_is_listed_once_after_its_service_is_renamed(cluster):
    assert 0 == cluster.deploy(db=PLAIN, web="image: web")
    assert 0 == cluster.deploy(store=PLAIN, web="image: web"), cluster.err
    cluster.settle()
    assert ["t_store.1"] == [row["name"] for row in cluster.rows("volume ls")]


@pytest.mark.parametrize("db", [PLAIN, DB])
def test_a_service_starts_where_a_volume_of_its_name_has_data(cluster, db):
    cluster.sights["n3"] = with_data("n3")
    assert 0 == cluster.deploy(db=db), cluster.err
    assert {"t_db": "n3"} == running(cluster)


def test_a_service_that_cannot_get_that_data_is_refused(cluster):
    pinned = PLAIN + ", deploy: {{placement: {{constraints: [node.hostname=={}]}}}}"
    cluster.sights = {name: with_data(name) for name in ("n2", "n3")}
    assert CONFLICT == cluster.deploy(db=PLAIN)
    assert "t_data on n2 and n3" in cluster.err
    assert CONFLICT == cluster.deploy(db=pinned.format("n1"))
    assert "that volume begins empty" in cluster.err
    assert 0 == cluster.deploy(db=pinned.format("n2")), cluster.err


@pytest.mark.parametrize("command", ["plan", "deploy"])
def test_a_container_in_the_way_of_a_standby_is_found_before_anything_stops(cluster, command):
    assert 0 == cluster.deploy(db=PLAIN)
    cluster.settle()
    cluster.sights["n1"] = with_data("n1", users={"t_data": {"t-db-1": "t"}})
    assert CONFLICT == cluster.deploy(command, db=DB)
    assert "docker rm t-db-1" in cluster.err
    assert 1 == len(cluster.view.tasks)


@pytest.mark.parametrize(
    ("written", "beside", "code", "said"),
    [
        ("t_data", "db", 3, "the stack replaces t-db-1 and t-x-1, and takes over t_data"),
        ("", "db", CONFLICT, "has an unnamed volume at /data, but the file has t_data"),
        ("t_old", "db", CONFLICT, "has t_old at /data"),
        ("t_data", "admin", CONFLICT, "this deploy lacks admin"),
    ],
)
def test_moving_in_asks_and_leaves_nothing_behind(cluster, written, beside, code, said):
    old = OldContainer(
        id="1", name="t-db-1", service="db", is_running=True, written={"/data": written}
    )
    other = evolve(old, id="2", name="t-x-1", service=beside, number=2, written={})
    cluster.sights["n3"] = with_data("n3", containers=(old, other))
    assert code == cluster.deploy("up -d", db=PLAIN)
    assert said in cluster.err
    assert not cluster.proposed


def with_compose(*, is_running):
    old = OldContainer(
        id="1", name="t-db-1", service="db", is_running=is_running, written={"/data": "t_data"}
    )
    return with_data("n1", containers=(old,), users={"t_data": {"t-db-1": "t"}})


@pytest.mark.parametrize(("db", "code"), [(DB, CONFLICT), (PLAIN, 3)])
def test_a_container_of_compose_run_is_named_before_the_project_stops(cluster, db, code):
    users = {"t_data": {"t-db-1": "t", "t-db-run-5f": "t"}}
    cluster.sights["n1"] = evolve(with_compose(is_running=True), users=users)
    assert code == cluster.deploy("up -d", db=db)
    assert (code == CONFLICT) == ("run `docker rm t-db-run-5f` on n1" in cluster.err)
    assert not cluster.proposed


@pytest.mark.parametrize("runs", [True, False])
def test_a_project_cannot_move_in_and_end_the_standby_that_its_volume_still_has(guarded, runs):
    assert 0 == guarded.run("stack rm t"), guarded.err
    guarded.sights["n1"] = with_compose(is_running=runs)
    assert CONFLICT == guarded.deploy("up -d", db=PLAIN)
    assert "the standby of t_data cannot change during the move" in guarded.err
    assert 3 == guarded.deploy("up -d", db=DB)
    assert "the stack replaces t-db-1" in guarded.err


@pytest.mark.parametrize(
    ("node", "db", "web", "is_refused"),
    [
        ("n1", ", './conf:/conf:ro'", "", True),
        ("n2", ", './conf:/conf:ro'", "", False),
        ("n2", "", "'./conf:/conf'", True),
        ("n1", "", "", False),
    ],
)
def test_a_project_stays_with_compose_if_a_node_could_not_give_a_task_its_files(
    cluster, node, db, web, is_refused
):
    (cluster.folder / "conf").mkdir()
    (cluster.folder / "conf/file").write_text("text")
    cluster.sights = {"n1": with_compose(is_running=True), "n2": Sight()}
    cluster.sights[node] = evolve(cluster.sights[node], files_obstacle="/run is on ext4")
    db, web = f"image: db, volumes: ['data:/data'{db}]", f"image: web, volumes: [{web}]"
    assert (CONFLICT if is_refused else 3) == cluster.deploy("up -d", db=db, web=web)
    assert is_refused == (f"cannot start on {node}: /run is on ext4" in cluster.err)


UNAVAILABLE = 7


def lose_the_node_after_down(cluster):
    assert 0 == cluster.run("stack rm t"), cluster.err
    cluster.settle()
    cluster.down.add("n1")
    cluster.settle(30)


def test_up_is_refused_while_compose_may_use_the_data_that_a_standby_has_copied(guarded):
    lose_the_node_after_down(guarded)
    assert UNAVAILABLE == guarded.deploy("up -d", db=DB)
    assert "then let the standby take over: meshswarm volume takeover t_data" in guarded.err
    assert 0 == guarded.run("volume takeover t_data --yes"), guarded.err
    assert (0, "n2") == (guarded.deploy("up -d", db=DB), guarded.primary)


@pytest.mark.parametrize("command", ["plan", "up -d"])
def test_it_is_refused_before_a_silent_node_counts_as_down(guarded, command):
    assert 0 == guarded.run("stack rm t"), guarded.err
    guarded.down.add("n1")
    assert UNAVAILABLE == guarded.deploy(command, db=DB)
    assert "Docker Compose may be using the data there" in guarded.err


@pytest.mark.parametrize("source", ["data", "./files"])
def test_why_says_whether_a_lost_volume_would_start_empty(cluster, source):
    (cluster.folder / "files").mkdir()
    (cluster.folder / "files/old").write_text("text")
    assert 0 == cluster.deploy(db=f"image: db, volumes: ['{source}:/data']"), cluster.err
    cluster.down.add("n1")
    cluster.settle(30)
    cluster.run("why t_db")
    assert ("start empty" if source == "data" else "start without the data") in cluster.out


def test_after_down_a_takeover_is_planned_although_the_standby_makes_no_offer(guarded, monkeypatch):
    """A standby offers nothing while it hears the deputy of a stopped node."""
    lose_the_node_after_down(guarded)
    row = evolve(
        guarded.group, standbys=tuple(evolve(x, offer=None) for x in guarded.group.standbys)
    )
    guarded.view = evolve(guarded.view, volume_sets=guarded.view.volume_sets.set(row.id, row))

    async def statuses(*_):
        return {(row.id, "idn2"): CopyStatus(snapshot="1-1-1")}

    monkeypatch.setattr(takeovers, "copy_statuses", statuses)
    planned = asyncio.run(takeovers.plan_takeover(guarded, "t_data"))
    assert "Docker Compose may be using the data on n1" in planned.loss


def test_a_deploy_warns_that_compose_may_use_a_plain_volume_on_a_node_that_is_down(cluster):
    assert 0 == cluster.deploy(db=PLAIN), cluster.err
    lose_the_node_after_down(cluster)
    assert 0 == cluster.deploy("deploy -d", db=PLAIN), cluster.err
    assert "if Docker Compose runs the project there" in cluster.err


def test_only_up_gives_a_standby_to_the_volume_of_a_stopped_project(cluster):
    cluster.sights["n1"] = with_compose(is_running=False)
    assert CONFLICT == cluster.deploy(db=DB)
    assert "move the project in with `meshswarm up -d`" in cluster.err
    assert 0 == cluster.deploy("plan", db=DB), cluster.err


def test_a_standby_that_cannot_end_holds_up_no_other_stack(guarded):
    guarded.on_change = lambda view: view
    assert 0 == guarded.deploy("deploy -d", db=PLAIN), guarded.err
    guarded.sights["n1"] = with_data("n1", users={"t_data": {"t-db-1": "t"}})
    (file := guarded.folder / "other.yml").write_text("services: {web: {image: web}}")
    assert 0 == guarded.run(f"deploy -d -f {file} -p other --resolve-image never"), guarded.err


def test_names_that_compose_accepts_are_deployed(cluster):
    names = ("_tools", "'3.1'", "a" * 80)
    assert 0 == cluster.deploy(**dict.fromkeys(names, "image: app")), cluster.err
    assert 3 == len(running(cluster))


def test_services_that_end_alike_build_different_images(tmp_path):
    (tmp_path / "Dockerfile").write_text("FROM scratch")
    (tmp_path / "compose.yml").write_text("services: {'3.1': {build: .}, '4.1': {build: .}}")
    assert ["m-3.1", "m-4.1"] == [x.task.image for x in load_stack(tmp_path, "m").spec.services]


def test_only_up_takes_the_data_of_a_running_project(cluster, monkeypatch):
    monkeypatch.chdir(cluster.folder)
    old = OldContainer(id="1", name="t-db-1", service="db", is_running=True, written={"/data": ""})
    cluster.sights["n3"] = Sight(containers=(old,))
    assert (CONFLICT, CONFLICT) == (
        cluster.deploy(db="image: db"),
        cluster.run("compose -p t run db"),
    )
    assert "moves it in" in cluster.err
    cluster.sights["n3"] = Sight(containers=(evolve(old, is_running=False),))
    assert 0 == cluster.deploy(db="image: db"), cluster.err
    assert {"t_db": "n3"} == running(cluster)


def test_a_migration_that_was_stopped_by_name_is_awaited_again(cluster):
    assert 0 == cluster.deploy(**CHAIN)
    assert 0 == cluster.run("stop -p t m a"), cluster.err
    cluster.on_change = lambda view: view
    assert 0 == cluster.run("start -d -p t"), cluster.err
    assert [("t_m", "t_z")] == stages(cluster)


def test_a_time_to_stop_does_not_outlive_its_command(cluster):
    assert 0 == cluster.deploy(db=PLAIN)
    cluster.apply(SetGrace(service_id=cluster.view.find_service("t_db").id, grace_s=0))
    cluster.view = evolve(cluster.view, clock_ms=cluster.view.clock_ms + 3_600_000)
    assert 0 == cluster.run("stop -p t"), cluster.err
    assert [None] == [task.grace_s for task in cluster.view.tasks.values()]


def test_followed_logs_take_new_services_and_outlast_removed_ones(cluster):
    assert 0 == cluster.deploy(web="image: web", old="image: old")
    assert 0 == cluster.deploy(web="image: web", new="image: new")
    tasks = later_tasks(cluster.view, ["t_web", "t_old"], ["t"])
    assert ["t_web", "t_new"] == [task.service_name for task in tasks]


async def test_a_failed_import_names_the_saved_files(cluster, monkeypatch):
    part = Part(kind=PartKind.DATA, name="t_data", snapshot="s")
    saved = cluster.view.backups.set("b1", Backup(id="b1", started_at_ms=1, parts=(part,)))
    cluster.view = evolve(cluster.view, backups=saved)
    row = Restore(id="r", title="t_db", backup="b1", node_id="idn1", empties=("t_data", "t_new"))
    row = evolve(row, imports=(Import(service="t_db", command=("psql",)),), failure="no such role")

    async def carried_out(*_):
        return [row]

    monkeypatch.setattr(restoring, "carried_out", carried_out)
    with pytest.raises(MeshswarmError) as raised:
        await restoring.restore(cluster, [row])
    assert ["t_data"] == re.findall(r"backup restore (\w+) --at b1", raised.value.hint)


def test_git_ls_drops_old_warnings_and_names_a_service_that_is_down():
    def message(view, now_ms):
        listing = git_rows.stacks(view, view.git_sources.values(), now_ms)
        return listing.columns[-1].value(listing.rows[0])

    world = GitWorld("one")
    row = evolve(world.row, warnings=("a was slow",))
    view = evolve(world.view, git_stacks=world.view.git_stacks.set("shop", row))
    assert ["warning: a was slow", ""] == [message(view, world.now_ms + x) for x in (0, 10**7)]
    world.kill(world.view.find_node("a"))
    world.run(60)
    assert "no task of shop_web runs" in message(world.view, world.now_ms)


def test_a_plan_counts_the_restart_that_ends_a_standby(cluster, monkeypatch):
    monkeypatch.chdir(cluster.folder)
    assert 0 == cluster.deploy(db=DB), cluster.err
    (file,) = cluster.folder.glob("compose.y*")
    file.write_text(file.read_text().replace(DB, PLAIN))
    assert 0 == cluster.run("plan -p t --resolve-image never"), cluster.err
    assert "replaces 1 task" in cluster.out


@pytest.mark.parametrize("line", ["start -p t", "scale t_web=1"])
def test_the_task_that_serves_after_a_bad_release_ends_a_wait(cluster, line):
    web = "image: web, deploy: {update_config: {order: start-first}}"
    assert 0 == cluster.deploy(web=web), cluster.err
    assert 1 == cluster.deploy("deploy --no-rollback-on-failure", web=f"{web}, command: [fail]")
    assert 0 == cluster.run(f"{line} --timeout 5"), cluster.err
