"""`down --to-compose` refuses while the stack runs, and forgets the data only at its end."""

import asyncio
import re
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.settings import AgentSettings
from meshswarm.errors import Unavailable
from meshswarm.features.compose_projects.messages import (
    CHECK_DEPARTURE,
    DEPART,
    HALT,
    NAME_IMAGES,
    REMOVE,
    Departure,
    OldContainer,
    Sight,
)
from meshswarm.features.host_paths.agent import look_at
from meshswarm.features.project_folders import messages as folder_messages
from meshswarm.features.project_folders.agent.server import FolderServer
from meshswarm.formats import codec
from meshswarm.mesh.requests import Chunk, Reply
from meshswarm.model.host_data import LOOK_METHOD, Content, PathLook
from meshswarm.store.lookups.volumes import places_of
from tests.cli.volumes.standby_cluster import DB, PLAIN, STANDBY, Cluster
from tests.support.edited_folders import write

RETURN, USAGE, INVALID, CONFLICT = "down --to-compose -p t", 2, 3, 6


class Leaving(Cluster):
    """The node `here` has the project's folder. `calls` has the work that nodes have done."""

    def __init__(self, folder, capsys):
        super().__init__(folder, capsys)
        self.here, self.obstacles, self.calls, self.fails = "n1", [], [], False
        self.volume, self.node_name = folder / "volume/_data", "n1"
        space = DiskSpace(AgentSettings(), "idn1", folder, measure=lambda _: None)
        self.server = FolderServer(self, space, folder / "uploads")

    async def labels(self, name):
        return {} if self.volume.exists() else None

    async def check_plain(self, name):
        assert name.startswith("t_own.")

    async def place_of(self, name):
        return self.volume

    async def reach(self, node_id):
        agent, name = await super().reach(node_id), node_id[2:]
        usual, usual_stream = agent.call, agent.stream

        @asynccontextmanager
        async def stream(method, body):
            async with _halting() if method == HALT else usual_stream(method, body) as chunks:
                yield chunks

        async def call(method, body, payloads=(), *, timeout_s):
            if method == folder_messages.LOOK:
                return await self.server.look(SimpleNamespace(body=body, payloads=payloads))
            if method == REMOVE:
                self.sights.clear()
                return Reply(None)
            if method == LOOK_METHOD:
                here, nothing = look_at(self.folder), PathLook(content=Content.NOTHING)
                return Reply(
                    [codec.unstructure(here if name == self.here else nothing)] * len(body)
                )
            if method == CHECK_DEPARTURE:
                return Reply(self.obstacles)
            if method not in (NAME_IMAGES, DEPART):
                return await usual(method, body, timeout_s=timeout_s)
            if self.fails and method == DEPART:
                raise Unavailable("the connection was lost")
            self.departure = codec.structure(body, Departure)
            grouped = any(row.volumes for row in self.view.volume_sets.values())
            self.calls.append((method, name, "t" in self.view.stacks, grouped))
            return Reply([])

        agent.call, agent.stream = call, stream
        return agent

    def start(self, **services):
        assert 0 == self.deploy(**services), self.err
        self.settle()

    def host_names(self):
        return {task.slot: task.hostname for task in self.view.tasks.values() if task.is_healthy}

    def run_compose(self, *names, is_running=True):
        """Give n1 a container of `db` for each host name."""
        old = OldContainer(id="", name="", service="db", is_running=is_running)
        containers = (
            evolve(old, id=str(x), name=f"t-db-{x}", number=x, hostname=name)
            for x, name in enumerate(names, 1)
        )
        self.sights["n1"] = Sight(containers=tuple(containers))

    def held(self):
        return {name for row in self.view.held_volumes.values() for name in places_of(row)}


@asynccontextmanager
async def _halting():
    async def chunks():
        yield Chunk()
        await asyncio.Event().wait()

    yield chunks()


@pytest.fixture
def cluster(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Leaving(tmp_path, capsys)


def test_the_data_is_gathered_released_and_forgotten(cluster):
    (cluster.folder / "own").mkdir()
    cluster.start(db=f"image: 'db:1', volumes: ['data:/data', /rows, './own:/own'], {STANDBY}")
    cluster.here = "n2"
    assert (INVALID, True) == (cluster.run(RETURN), "t" in cluster.view.stacks)
    assert re.search("t_data, t_db_rows_1 and t_own.{9} move from n1 to n2", cluster.err)
    assert 0 == cluster.run(f"{RETURN} --yes"), cluster.err
    assert [(NAME_IMAGES, "n2", True, True), (DEPART, "n2", False, False)] == cluster.calls
    departure = cluster.departure
    assert ("t_data",) == departure.volumes
    assert [str(cluster.folder / "own")] == list(departure.folders.values())
    assert [{"/rows": "t_db_rows_1"}] == [slot.given for slot in departure.unnamed]
    assert set() == cluster.held()
    assert (0, 2) == (cluster.run(f"{RETURN} --yes"), len(cluster.calls))


def test_an_interrupted_return_is_finished_by_the_same_command(cluster):
    cluster.start(db=DB)
    cluster.fails = True
    assert 0 != cluster.run(f"{RETURN} --yes")
    assert ({"t_data"}, True) == (cluster.held(), "repeat `meshswarm down --to" in cluster.err)
    cluster.fails = False
    assert 0 == cluster.run(f"{RETURN} --yes"), cluster.err
    assert (set(), ("t_data",)) == (cluster.held(), cluster.departure.volumes)


def assert_refused(cluster, cause):
    before = len(cluster.proposed)
    assert CONFLICT == cluster.run(f"{RETURN} --yes"), cluster.err
    assert (before, [], True) == (len(cluster.proposed), cluster.calls, cause in cluster.err)


def test_an_obstacle_of_the_node_refuses_it(cluster):
    cluster.start(db=DB)
    cluster.obstacles = ["the data of t_data needs 2 GiB"]
    assert_refused(cluster, "needs 2 GiB")


def test_a_copied_folder_needs_the_project_on_a_node_and_the_deployed_file(cluster):
    (cluster.folder / "own").mkdir()
    cluster.start(db="image: 'db:1', volumes: ['./own:/own']")
    cluster.here = ""
    assert_refused(cluster, "in the project's folder on the node")
    (cluster.folder / "compose.yml").write_text("services: {db: {image: 'db:1'}}")
    assert_refused(cluster, "name the deployed file")


def test_data_that_cannot_move_refuses_it(cluster):
    cluster.start(db=PLAIN, web="image: 'web:1'")
    held = evolve(cluster.view.held_volumes["t_db.1"], service="t_web", names=(), node_id="idn3")
    held = evolve(held, unnamed_of=cluster.view.service_ids["t_web"])
    rows = cluster.view.held_volumes.set(held.key, held)
    cluster.view = evolve(cluster.view, held_volumes=rows)
    cluster.down = {"n3"}
    assert_refused(cluster, "meshswarm volume forget t_web.1 --node n3 --force")


def test_a_volume_of_another_stack_refuses_it(cluster):
    cluster.start(db=PLAIN)
    other = cluster.folder / "other.yml"
    other.write_text(f"services: {{db: {{{PLAIN}}}}}\nvolumes: {{data: {{name: t_data}}}}")
    assert 0 == cluster.run(f"deploy -f {other} -p u --resolve-image never"), cluster.err
    assert_refused(cluster, "u_db mounts t_data too")


@pytest.mark.parametrize("more", ["-v", "db"])
def test_it_takes_the_whole_stack_and_deletes_no_volumes(cluster, more):
    assert USAGE == cluster.run(f"{RETURN} {more}")


def test_a_plain_down_names_the_option_that_keeps_unnamed_data(cluster):
    db = f"image: 'db:1', volumes: [/rows], {STANDBY}"
    web = "image: 'web:1'"
    cluster.start(db=db)
    option = "meshswarm up -d --reuse-volume t_db_rows_1"
    assert (0, True) == (cluster.run("down -p t"), option in cluster.err)
    assert (0, True) == (cluster.deploy("up -d", db=db, web=web), option in cluster.err)
    assert USAGE == cluster.deploy("up -d web --reuse-volume t_db_rows_1", db=db, web=web)
    cluster.started.clear()
    reuse = "up -d --reuse-volume t_db_rows_1"
    assert 0 == cluster.deploy(f"{reuse} --dry-run", db=db, web=web), cluster.err
    assert ("restarted" in cluster.out, "unchanged" in cluster.out) == (True, False)
    assert 0 == cluster.deploy(reuse, db=db, web=web), cluster.err
    assert ["t_db", "updated", "t_web", "restarted"] == cluster.out.split()[2:]
    assert "t_db returns to the data in t_db_rows_1" in cluster.err
    assert "--reuse-volume" not in cluster.err
    assert {"t_db", "t_web"} == {service for service, _, _ in cluster.started}
    assert (0, True) == (cluster.deploy("up -dV", db=db), option in cluster.err)
    cluster.settle()
    assert {"t_db_rows_1", "t_db_rows.v2_1", "t_db_rows.v3_1"} == cluster.held()


FIRST, SECOND = "0123456789ab", "ba9876543210"


@pytest.mark.parametrize("db", [PLAIN, DB], ids=["plain", "standby"])
def test_replicas_that_move_in_keep_the_host_names_of_their_containers(cluster, db):
    db += ", scale: 2"
    cluster.run_compose(FIRST, SECOND)
    assert 0 == cluster.deploy("up -dy", db=db), cluster.err
    assert {1: FIRST, 2: SECOND} == cluster.host_names()
    assert 0 == cluster.deploy("up -d", db=db), cluster.err
    assert ["t_db", "unchanged"] == cluster.out.split()[2:]
    assert 0 == cluster.run("down -p t"), cluster.err
    cluster.start(db=db)
    assert {1: FIRST, 2: SECOND} == cluster.host_names()


def test_the_name_of_the_latest_move_wins_even_after_a_rollback(cluster):
    for name in FIRST, SECOND:
        assert 0 == cluster.run(f"{RETURN} --yes") or name == FIRST, cluster.err
        cluster.run_compose(name)
        assert 0 == cluster.deploy("up -dy", db=PLAIN), cluster.err
        cluster.settle()
        assert {1: name} == cluster.host_names()
    assert 0 == cluster.run("rollback -p t --to 1"), cluster.err
    assert 0 == cluster.run("down -p t"), cluster.err
    cluster.run_compose("", is_running=False)  # it has never started
    cluster.start(db=PLAIN)
    assert {1: SECOND} == cluster.host_names()


def test_a_deploy_takes_the_host_name_of_a_stopped_container(cluster):
    cluster.run_compose(FIRST, is_running=False)
    cluster.start(db=PLAIN)
    assert {1: FIRST} == cluster.host_names()


def test_the_plan_names_the_line_that_keeps_the_host_name_of_a_service_with_data(cluster):
    cluster.start(db=PLAIN, web="image: 'web:1'", own=f"{PLAIN}, hostname: own")
    (task,) = cluster.view.tasks_of(cluster.view.service_ids["t_db"])
    assert INVALID == cluster.run(RETURN)
    assert f"add `hostname: {task.hostname}` to db" in cluster.err
    assert 1 == cluster.err.count("`hostname: ")


@pytest.mark.parametrize(
    "db",
    [
        "image: 'rabbitmq:4', volumes: ['data:/data']",
        "image: mine, volumes: ['data:/var/lib/rabbitmq']",
    ],
)
def test_rabbitmq_returns_only_with_its_host_name_in_the_file(cluster, db):
    cluster.start(db=db)
    line, file = f"hostname: {cluster.host_names()[1]}", cluster.folder / "compose.yml"
    text = file.read_text()
    for wrong in "", "hostname: other, ":
        file.write_text(text.replace("image:", f"{wrong}image:"))
        assert_refused(cluster, f"add `{line}` to db")
    file.write_text(text.replace("image:", f"{line}, image:"))
    assert (0, False) == (cluster.run(f"{RETURN} --yes"), "host name" in cluster.err)


def test_unsent_edits_of_a_folder_refuse_it(cluster):
    files = {"app.ini": "1", "both": "1", "state": "1"}
    write(cluster.folder / "own", files)
    cluster.start(db="image: 'db:1', volumes: ['./own:/own']")
    write(cluster.volume, files | {"both": "app", "state": "app", "log": "app"})
    write(cluster.folder / "own", {"app.ini": "2", "both": "2", "unsent.ini": "2"})
    assert_refused(cluster, "own/app.ini, own/both and own/unsent.ini")
    assert "`meshswarm up -d` first" in cluster.err
    write(cluster.folder / "own", files | {"unsent.ini": None})
    assert 0 == cluster.run(f"{RETURN} --yes"), cluster.err


def test_the_output_has_one_row_for_each_name_and_lists_a_group_once(cluster):
    cluster.start(db=f"image: 'db:1', volumes: ['data:/data', 'more:/more', /a, /b], {STANDBY}")
    cluster.here = "n2"
    assert 0 == cluster.run(f"{RETURN} --yes"), cluster.err
    rows = sorted(" ".join(line.split()) for line in cluster.out.splitlines()[1:])
    given = [f"t_{name} given to Compose" for name in ("data", "db_a_1", "db_b_1", "more")]
    assert sorted(["t_db removed", *given]) == rows
    assert (1, 1) == (cluster.err.count(" from n1 to n2"), cluster.err.count("(with t_"))


def test_a_retained_unnamed_volume_has_a_row_of_its_own(cluster):
    db = f"image: 'db:1', volumes: ['data:/data', /rows], {STANDBY}"
    cluster.start(db=db)
    assert 0 == cluster.deploy("up -dV", db=db), cluster.err
    cluster.settle()
    rows = [(x["name"], x["service"], x["volumes"], x["use"]) for x in cluster.rows("volume ls")]
    assert [
        ("t_db.1", "t_db", ["t_data", "t_db_rows.v2_1"], "used"),
        ("t_db_rows_1", "t_db", ["t_db_rows_1"], "needed"),
    ] == rows
