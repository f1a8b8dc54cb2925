"""Changes that a database would ignore or refuse, through the commands and the real controllers."""

import asyncio
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.actions.events import ignore
from meshswarm.actions.registries.updates import update_images
from meshswarm.control.decide import decide
from meshswarm.control.nodes.liveness import Liveness, LivenessPolicy
from meshswarm.features.image_updates import decide as image_updates
from meshswarm.formats import codec
from meshswarm.mesh.requests import Chunk
from meshswarm.model.given_names import Declared
from meshswarm.model.registry import PrefetchReport
from meshswarm.model.stack_revision import RevisionOutcome
from meshswarm.model.task import Health, TaskState
from meshswarm.store.commands import ReportTasks, TaskReport
from meshswarm.store.lookups.stack_revisions import latest_revision
from meshswarm.store.lookups.vitals import image_problem
from meshswarm.store.topics.stack_revisions import SettleRevision
from meshswarm.store.topics.volumes import HoldVolumes
from tests.actions.registries.test_resolving import NEW, OLD, has
from tests.actions.stacks import test_same_images
from tests.support.fake_cluster import SINCE_MS, then, with_task

REFUSED = 6
HOME, ANYWAY = "/var/lib/postgresql", "--accept-database-changes"
PATHS = {"mysql": "/var/lib/mysql", "maria": "/var/lib/mysql", "mongo": "/data/db"}
COMMUNITY = "mongodb/mongodb-community-server"
FROM_FILE = {"env": "POSTGRES_PASSWORD_FILE=/run/secrets/pw", "more": "secrets: [pw]"}


class Cluster(test_same_images.Cluster):
    """`images` has what the nodes find in the image with each digest."""

    def __init__(self, capsys):
        super().__init__()
        self.capsys, self.images, self.said = capsys, {}, ""

    async def _reports(self, asked):
        digest = asked.needed.digest
        report = PrefetchReport(is_done=True, content=digest, declared=self.images.get(digest))
        yield Chunk(codec.unstructure(report))

    async def sealed(self, name, content, **fields):
        """As on a manager, the digest depends on the name too."""
        return await super().sealed(name, name.encode() + content, **fields)

    def write(self, image="postgres:17", env="POSTGRES_PASSWORD=first", at=None, more="", pw="x"):
        at = f"data:{PATHS.get(image[:5], f'{HOME}/data')}" if at is None else at
        Path("pw").write_text(pw)
        Path("compose.yml").write_text(
            f"name: t\nservices: {{db: {{image: '{image}', environment: [{env}], "
            f"volumes: [{at}], {more}}}}}\n"
            "volumes: {data: {}, other: {}}\nsecrets: {pw: {file: ./pw}}"
        )

    def ask(self, line="up --no-wait"):
        self.capsys.readouterr()
        code, self.said = self.run(line), "".join(self.capsys.readouterr())
        return code

    def start(self, *, has_unnamed=False, health=Health.NONE, **file):
        self.write(**file)
        assert 0 == self.ask(f"up --no-wait {ANYWAY}"), self.said
        status = {"started_at_ms": SINCE_MS, "has_unnamed_volumes": has_unnamed, "health": health}
        self.view = with_task(self.view, "t_db", 1, "a", TaskState.RUNNING, **status)
        self.control()

    def fail(self, after_ms):
        task = max(self.view.tasks.values(), key=lambda task: task.fencing)
        status = evolve(task.status, state=TaskState.FAILED, since_ms=SINCE_MS + after_ms)
        report = TaskReport(task_id=task.id, status=status)
        self.view = then(self.view, ReportTasks(node_id=task.node_id, reports=(report,)))
        self.control()

    def succeed(self):
        latest = latest_revision(self.view, "t")
        good = SettleRevision(name="t", version=latest.version, outcome=RevisionOutcome.SUCCEEDED)
        self.view = then(self.view, good)

    def control(self):
        for is_settled in (False, True):
            liveness = Liveness(silent_ms=dict.fromkeys(self.view.nodes, 0), observing_ms=10_000)
            found = decide(self.view, None, liveness, LivenessPolicy(), self.view.clock_ms)
            holds = [command for command in found.commands if isinstance(command, HoldVolumes)]
            assert not (is_settled and holds)
            self.view = then(self.view, *holds)


@pytest.fixture
def cluster(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    return Cluster(capsys)


def images(old, new, said=""):
    return {"image": old}, {"image": new}, said


def variables(image, old, new, said=""):
    return {"image": image, "env": old}, {"image": image, "env": new}, said


CHANGES = [
    ({}, {"env": "POSTGRES_PASSWORD=second"}, "would ignore its new password,"),
    ({}, {"env": "POSTGRES_USER=app"}, "its new user,"),
    ({}, {"env": "POSTGRES_DB=shop"}, "its new database name,"),
    ({}, {"env": "POSTGRES_USER=postgres, POSTGRES_DB=postgres, TZ=UTC"}, ""),
    variables("postgres:17", "POSTGRES_USER=app", "POSTGRES_USER=app, POSTGRES_DB=app"),
    variables("mariadb:11", "MYSQL_PASSWORD=first", "MARIADB_PASSWORD=first"),
    variables("mariadb:11", "MYSQL_PASSWORD=first", "MARIADB_PASSWORD=second", "new password"),
    variables("mysql:8", "MYSQL_ROOT_PASSWORD=first", "MYSQL_ROOT_PASSWORD=second", "root pass"),
    variables("mongo:7", "", "MONGO_INITDB_ROOT_USERNAME=root", "new root user"),
    variables("bitnami/postgresql:17", "POSTGRES_PASSWORD=first", "POSTGRES_PASSWORD=second"),
    (FROM_FILE | {"pw": "first"}, FROM_FILE | {"pw": "second"}, "new password"),
    (FROM_FILE | {"pw": "first"}, FROM_FILE | {"pw": "first\n"}, ""),
    (FROM_FILE | {"pw": "first\n"}, {}, ""),
    (FROM_FILE | {"pw": "second"}, {}, "new password"),
    ({}, FROM_FILE | {"pw": "first\n"}, ""),
    ({}, FROM_FILE | {"pw": "second"}, "new password"),
    ({}, {"env": "POSTGRES_PASSWORD_FILE=/of/the/image"}, ""),
    images("postgres:17", "postgres:18", "data of PostgreSQL 17, which PostgreSQL 18 cannot open"),
    images("postgres:17.2", "postgres:16-alpine", "help postgres"),
    images("postgres:16", "pgvector/pgvector:0.8.0-pg17", "PostgreSQL 17 cannot"),
    images("postgres:17.2", "postgis/postgis:17-3.5"),
    images("postgres:17.2", "postgres:17.1"),
    images("postgres:16", "pgautoupgrade/pgautoupgrade:17"),
    images("mariadb:10.6", "mariadb:11.4"),
    images("mariadb:11.4", "mariadb:11"),
    images("mariadb:11.4", "mariadb:10.11", "with a dump"),
    images("mysql:5.7", "mysql:8.0"),
    images("mysql:8.0.40", "mysql:8.4"),
    images("mysql:8.4", "mysql:9"),
    images("mysql:5.7", "mysql:8.4", "upgrade to 8.0 first"),
    images("mysql:8.4", "mysql:8.0", "with a dump"),
    images("mysql:5.7", "mariadb:10.11"),
    images("mysql:8", "mariadb:11", "with a dump"),
    images("mongo:6", "mongo:7"),
    images("mongo:7", "mongo:6", "with a dump"),
    images("mysql:8.4", "mysql:26.10", "upgrade to 9.7 first"),
    images("mysql:9.3", "mysql:26.10", "upgrade to 9.7 first"),
    images("mysql:9.7", "mysql:26.10"),
    images(f"{COMMUNITY}:6.0-ubi9", f"{COMMUNITY}:8.0-ubi9", "upgrade to 7.0 first"),
    variables(COMMUNITY, "", "MONGODB_INITDB_ROOT_USERNAME=root", "new root user"),
    images("mongo:6", "mongo:8.0", "upgrade to 7.0 first"),
    ({}, {"env": f"PGDATA={HOME}/data/pg"}, "which is in t_data, since"),
    ({}, {"env": f"PGDATA={HOME}/data/"}, ""),
    ({}, {"at": f"data:{HOME}"}, "would not find its data"),
    ({}, {"at": "data:/pg", "env": "PGDATA=/pg"}, ""),
    ({}, {"image": "postgres:18", "at": f"data:{HOME}"}, "cannot open"),
    ({}, {"image": "postgres:18", "at": f"other:{HOME}", "env": "POSTGRES_PASSWORD=second"}, ""),
    ({}, {"image": "postgres:18", "at": f"other:{HOME}, data:/old"}, ""),
    ({"image": "postgres:18", "at": f"data:{HOME}"}, {"image": "postgres:18"}, "would not find"),
    ({"image": "mysql:8"}, {"image": "mysql:8", "more": "command: --datadir=/db"}, "not find"),
    ({"at": "", "has_unnamed": True}, {"at": "", "image": "postgres:18"}, "cannot open"),
    ({"at": "", "has_unnamed": True}, {"at": "", "env": "POSTGRES_USER=app"}, "new user"),
]


@pytest.mark.parametrize(("old", "new", "said"), CHANGES)
def test_only_a_change_that_does_not_fit_the_data_is_refused(cluster, old, new, said):
    cluster.start(**old)
    cluster.write(**new)
    before = cluster.view
    assert (REFUSED if said else 0) == cluster.ask(), cluster.said
    assert said in cluster.said
    assert "second" not in cluster.said
    assert not said or cluster.view is before


@pytest.mark.parametrize(
    "line",
    [
        "plan",
        "up --dry-run",
        "deploy -d",
        "secret update -d t_pw pw",
        "service update -d t_db --env-add POSTGRES_USER=app",
        "service update -d t_db --image postgres:18",
    ],
)
def test_each_command_refuses_and_has_a_way_on(cluster, line):
    cluster.start(**FROM_FILE, pw="first")
    cluster.write(**FROM_FILE, pw="second")
    assert REFUSED == cluster.ask(line), cluster.said
    assert ANYWAY in cluster.said
    assert 0 == cluster.ask(f"{line} {ANYWAY}"), cluster.said
    assert "warning: t_db" in cluster.said


def test_an_accepted_change_is_not_refused_again_and_can_be_undone_before_it_runs(cluster):
    cluster.start()
    cluster.start(image="postgres:18", health=Health.STARTING)
    assert (0, 0) == (cluster.ask(), cluster.ask("scale -d db=0"))
    cluster.write()
    assert 0 == cluster.ask()


def test_a_rollback_to_an_old_password_needs_consent(cluster):
    cluster.start()
    cluster.start(env="POSTGRES_PASSWORD=second")
    before = cluster.view
    assert REFUSED == cluster.ask("rollback -d --to 1"), cluster.said
    assert "the replaced secret in the login of t_db" in cluster.said
    assert cluster.view is before
    assert 0 == cluster.ask("rollback -d --to 1 --yes"), cluster.said
    assert "warning: t_db would ignore its new password" in cluster.said


@pytest.mark.parametrize("file", [{}, FROM_FILE])
def test_the_data_is_remembered_after_down_until_it_is_gone(cluster, file):
    cluster.start(**file, pw="first")
    assert 0 == cluster.ask("stack rm -d t"), cluster.said
    cluster.control()
    cluster.write(**file, pw="first")
    assert 0 == cluster.ask("plan")
    cluster.write(env="POSTGRES_PASSWORD=second")
    assert REFUSED == cluster.ask()
    assert 0 == cluster.ask("volume forget t_data --node a --force"), cluster.said
    assert 0 == cluster.ask()


@pytest.mark.parametrize(("after_ms", "code"), [(500, 0), (3_600_000, REFUSED)])
def test_a_database_that_never_worked_can_be_corrected(cluster, after_ms, code):
    cluster.start(env="")
    cluster.fail(after_ms)
    cluster.write()
    assert code == cluster.ask()


@pytest.mark.parametrize(("major", "digest"), [("17", NEW), ("18", OLD)])
def test_a_moved_tag_is_judged_by_its_image(cluster, monkeypatch, major, digest):
    monkeypatch.setattr(image_updates, "_is_calm", lambda *_: True)
    for image, version in ((OLD, "17"), (NEW, major)):
        cluster.images[image] = Declared(pgdata=f"{HOME}/data", versions={"PG_MAJOR": version})
    cluster.start(
        image="postgres", more="x-meshswarm: {image: {update: auto, window: '* * * * *'}}"
    )
    cluster.answer = has(NEW)
    assert (0 if digest == NEW else REFUSED) == cluster.ask("plan --resolve-image always")
    for _ in range(2):
        asyncio.run(update_images(cluster, SINCE_MS, ignore))
    service = cluster.view.find_service("t_db")
    assert digest == service.spec.task.image_digest
    assert (digest == OLD) == ("18 cannot open" in image_problem(cluster.view, service))


def test_mongodb_may_return_to_a_version_on_which_its_data_has_run(cluster):
    cluster.start(image="mongo:7")
    cluster.succeed()
    cluster.start(image="mongo:8")
    cluster.write(image="mongo:7.0")
    assert 0 == cluster.ask(), cluster.said


def test_an_image_that_no_node_has_yet_is_expected_to_keep_the_path(cluster):
    cluster.images[OLD] = Declared(pgdata=f"{HOME}/19/docker", versions={"PG_MAJOR": "19"})
    cluster.start(image="postgres", at=f"data:{HOME}")
    cluster.answer = has(NEW)
    assert 0 == cluster.ask("plan --resolve-image always"), cluster.said
    assert 1 == cluster.said.count("the version of postgres is checked once a node has")


@pytest.mark.parametrize(
    ("old", "new", "flag", "fallback"),
    [
        ({"image": "mysql:8.0.39"}, {"image": "mysql:8.0.40"}, "", 1),
        ({"image": "mongo:7"}, {"image": "mongo:8"}, "", 1),
        ({"image": "mysql:8.0"}, {"image": "mysql:8.4"}, "", 0),
        ({}, {"env": "POSTGRES_PASSWORD=second"}, ANYWAY, 0),
    ],
)
def test_no_automatic_rollback_harms_a_database(cluster, old, new, flag, fallback):
    cluster.start(**old)
    cluster.succeed()
    cluster.write(**new)
    assert 0 == cluster.ask(f"up --no-wait {flag}"), cluster.said
    assert fallback == latest_revision(cluster.view, "t").fallback
    assert (not fallback) == ("is not rolled back if this deploy fails" in cluster.said)
