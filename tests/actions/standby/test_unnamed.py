"""A standby covers unnamed volumes too, and no takeover deletes those that it does not cover."""

from unittest.mock import AsyncMock, Mock

import pytest
from attrs import evolve

from meshswarm.actions.events import ignore
from meshswarm.actions.stacks.prepare import USUAL, checked_stack
from meshswarm.actions.stacks.project import find_project, load_with
from meshswarm.actions.standby import protection
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.model.given_names import Declared, given_name, has_given_name
from meshswarm.model.stack_revision import RevisionNote
from meshswarm.model.task import TaskState, TaskStatus
from meshswarm.model.volume import OF_COMPOSE, Mount, MountKind
from meshswarm.reports.problems.volume_groups import findings
from meshswarm.store.assignments import (
    AssignmentChange,
    Encoder,
    SentAssignments,
    concerns_all_nodes,
)
from meshswarm.store.commands import (
    PutStack,
    RemoveStack,
    ReportTasks,
    RollBackService,
    ScaleService,
    TaskReport,
)
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.topics.stack_revisions import RollBackStack
from meshswarm.store.topics.volume_groups import MoveVolumeGroup
from meshswarm.store.topics.volumes import BindPaths, ForgetVolumes
from meshswarm.store.view import Table
from tests.actions.standby.test_protection import AUTO, WEB, Shop, keyed, project
from tests.support.standby_world import A, B, C

MARIA, ROWS = "image: mariadb", "shop_db_var-lib-mysql_1"
LOGGING = "image: mariadb, volumes: ['cache:/logs']"
HOME = "/var/lib/postgresql"
IMAGES = {
    "mariadb": Declared(paths=("/var/lib/mysql",)),
    "postgres:17": Declared(paths=(f"{HOME}/data",), pgdata=f"{HOME}/data"),
    "postgres:18": Declared(paths=(HOME,), pgdata=f"{HOME}/18/docker"),
}


class Images(Shop):
    """The images declare volumes, and the tasks report the unnamed ones."""

    def up(self, top=AUTO, *, known=IMAGES, **services):
        self.told, loaded = [], project(top, **services)
        images = {service.name: service.task.image for service in loaded.spec.services}
        declared = {name: known[image] for name, image in images.items() if image in known}
        stack = checked_stack(self.view, evolve(loaded, declared=declared), USUAL, self.told.append)
        self.do(PutStack(spec=stack, note=RevisionNote()))
        self.wait(300_000)
        return self

    def step(self, task):
        if task.status.state is not TaskState.STARTING or not task.is_live:
            return super().step(task)
        spec = self.view.spec_of(task).task
        named = {mount.target for mount in spec.mounts if mount.source}
        paths = {
            *IMAGES.get(spec.image, Declared()).paths,
            *(mount.target for mount in spec.mounts),
        }
        status = TaskStatus(state=TaskState.RUNNING, started_at_ms=self.now_ms)
        status = evolve(status, has_unnamed_volumes=bool(paths - named))
        report = TaskReport(task_id=task.id, status=status)
        return self.propose(ReportTasks(node_id=task.node_id, reports=(report,)))

    def first_place(self, volume):
        """Return the node on which a task first used the volume."""
        return self.first_places[volume]

    def control(self):
        super().control()
        known = self.__dict__.setdefault("first_places", {})
        for held in self.view.held_volumes.values():
            for name, node_id in places_of(held).items():
                known.setdefault(name, self.view.nodes[node_id].name)

    def sources(self):
        return [mount.source for mount in self.view.find_service("shop_db").spec.task.mounts]

    def codes(self):
        found = findings(self.view, self.now_ms)
        return {
            finding.code.label: finding.text for finding in found if "unnamed" in finding.code.label
        }

    def retained_on(self, node):
        encoder = Encoder()
        encoder.add(SentAssignments(self.view.find_node(node).id).all(self.view))
        return codec.decode(encoder.whole(), AssignmentChange).retained


GIVEN = given_name("shop_db", "/var/lib/mysql")


def test_names_differ_for_each_path():
    paths = ("/a/b", "/a-b", "/a_b", "/ä", "/ö", "/a" * 200, "/a" * 201)
    assert len(paths) == len({given_name("db", path) for path in paths})


@pytest.mark.parametrize(("top", "db"), [(AUTO, MARIA), ("", keyed(MARIA, "true"))])
def test_the_volume_of_an_image_takes_over(top, db):
    shop = Images().up(top, db=db)
    assert ({(ROWS,)}, {}, True) == (shop.groups(), shop.codes(), shop.survives_together())


def test_unnamed_volumes_and_folders_of_the_project_join_the_volume_group(tmp_path):
    (tmp_path / "uploads").mkdir()
    file = tmp_path / "compose.yaml"
    file.write_text(f"{AUTO}\nservices: {{web: {{image: web, volumes: [/data, './uploads:/up']}}}}")
    loaded = load_with(find_project(str(file), name="shop"), [])
    (web,) = checked_stack(Images().view, loaded, USUAL, ignore).services
    assert (2, True) == (len(volumes_in(web, 1)), web.standby.is_joint)


@pytest.mark.parametrize(
    ("top", "db"),
    [("", MARIA), (AUTO, keyed(MARIA, "false")), (AUTO, f"{MARIA}, deploy: {{replicas: 2}}")],
)
def test_a_service_without_a_standby_keeps_its_unnamed_volumes(top, db):
    assert [] == Images().up(top, db=db).sources()


def test_each_replica_has_its_own():
    shop = Images().up("", db=keyed(f"{MARIA}, deploy: {{replicas: 2}}", "true"))
    assert {(ROWS,), ("shop_db_var-lib-mysql_2",)} == shop.groups()


def test_a_protected_service_can_be_scaled():
    shop = Images().up(db=MARIA, web=WEB)
    shop.do(ScaleService(service_id=shop.view.service_ids["shop_db"], replicas=2))
    shop.wait(300_000)
    assert 3 == len(shop.running())


@pytest.mark.parametrize("first", [WEB, keyed(WEB, "true")])
@pytest.mark.parametrize("db", [MARIA, LOGGING, keyed(LOGGING, "true")])
@pytest.mark.parametrize("web", ["app", "web"])
def test_the_first_task_with_the_name_runs_where_the_unnamed_data_is(web, db, first):
    shop = Images().up("", known={}, db=db, **{web: first})
    before = shop.running()
    assert 2 == len(set(before.values()))
    shop.up(db=db, **{web: first})
    assert before["shop_db.1"] == shop.first_place(ROWS)
    assert (1, {}, True) == (len(shop.groups()), shop.codes(), shop.survives_together())


@pytest.mark.parametrize("node", [A, B, C])
def test_the_unnamed_data_of_compose_is_found(node):
    shop = Images()
    shop.do(BindPaths(service="shop_db", slot=1, node_id=node.id, paths=(), has_unnamed=True))
    assert OF_COMPOSE == shop.view.held_volumes["shop_db.1"].unnamed_of
    assert node.name == shop.up(db=MARIA, app=WEB).first_place(ROWS)


def test_the_name_waits_for_a_lost_node_with_the_unnamed_data():
    shop = Images().up("", db=MARIA)
    shop.kill(A)
    shop.up(db=MARIA)
    assert ({}, True) == (shop.running(), "unnamed volumes" in shop.said())


@pytest.mark.parametrize(
    "change", [{"top": ""}, {"known": {}}, {"db": "image: other"}, {"db": keyed(MARIA, "false")}]
)
def test_a_volume_keeps_its_name(change):
    assert [GIVEN] == Images().up(db=MARIA).up(**{"db": MARIA, **change}).sources()


def test_a_mount_of_the_user_replaces_it_with_a_warning():
    shop = Images().up(db=MARIA).up(db=f"{MARIA}, volumes: ['rows:/var/lib/mysql']")
    assert (["shop_rows"], True) == (shop.sources(), shop.has_told("without the data"))


def test_a_rollback_of_the_service_keeps_the_name():
    shop = Images().up("", db=f"{MARIA}, command: old").up(db=MARIA)
    shop.do(RollBackService(service_id=shop.view.service_ids["shop_db"], revision=1))
    shop.wait(300_000)
    task = shop.view.find_service("shop_db").spec.task
    assert ([GIVEN], ("old",), 1) == (shop.sources(), task.command, len(shop.running()))


def test_a_rollback_of_the_stack_keeps_the_name():
    shop = Images()
    shop.up("", db=MARIA).up(db=MARIA).do(RollBackStack(name="shop", to=1))
    shop.wait(300_000)
    assert ([GIVEN], set(), 1) == (shop.sources(), shop.groups() - {()}, len(shop.running()))


@pytest.mark.parametrize("db", [MARIA, keyed(MARIA, "false"), f"{MARIA}, deploy: {{replicas: 2}}"])
@pytest.mark.parametrize("top", ["", AUTO, "x-meshswarm: {standby: false}"])
def test_up_finds_the_volume_after_down_with_or_without_a_standby(top, db):
    shop = Images().up(db=MARIA)
    shop.do(RemoveStack(name="shop"))
    shop.up(top, db=db)
    assert ([GIVEN], True) == (shop.sources(), "shop_db.1" in shop.running())


def test_the_data_of_an_earlier_stack_never_replaces_newer_unnamed_data():
    shop = Images().up(db=MARIA)
    shop.do(RemoveStack(name="shop"))
    shop.up("", known={}, db=MARIA).up(db=MARIA)
    assert ([], True) == (shop.sources(), shop.has_told(f"{ROWS} has older data"))


def test_a_stack_is_not_gathered_without_its_unnamed_volumes():
    shop = Images().up("", db=LOGGING, web=keyed(WEB, "true"))
    before = shop.running()
    shop.up(known={}, db=LOGGING, web=keyed(WEB, "true"))
    assert (before, True) == (shop.running(), shop.has_told("one moment"))
    shop.up(db=LOGGING, web=keyed(WEB, "true"))
    assert (before["shop_db.1"], 1) == (shop.first_place(ROWS), len(shop.groups()))


@pytest.mark.parametrize("top", [AUTO, ""])
async def test_a_failed_inspection_after_down_does_not_start_the_service_empty(monkeypatch, top):
    monkeypatch.setattr(protection, "declared_volumes", AsyncMock(return_value={}))
    digests = AsyncMock(return_value=({"shop_db": ""}, None))
    monkeypatch.setattr(protection, "resolve_digests", digests)

    async def inspect():
        client, loaded = Mock(read=AsyncMock(return_value=shop.view)), project(top, db=MARIA)
        await protection.with_declared(client, loaded, USUAL.resolve, (), ignore, pull_s=1)

    shop = Images().up(db=MARIA)
    await inspect()
    shop.do(RemoveStack(name="shop"))
    with pytest.raises(Unavailable, match=ROWS):
        await inspect()


def test_a_name_that_a_user_has_written_is_not_a_given_one():
    mount = Mount(kind=MountKind.VOLUME, source="shop_db_data_{{.Task.Slot}}", target="/data")
    assert not has_given_name("shop_db", mount)


@pytest.mark.parametrize(
    ("db", "volumes"),
    [
        ("image: 'postgres:17'", 1),
        ("image: 'postgres:18'", 1),
        (f"image: 'postgres:17', volumes: ['rows:{HOME}/data']", 1),
        ("image: 'postgres:17', volumes: ['rows:/pg'], environment: [PGDATA=/pg]", 2),
        (f"image: 'postgres:18', volumes: ['rows:{HOME}/18/docker']", 2),
        (f"image: 'postgres:17', volumes: ['rows:{HOME}']", 2),
        (keyed(f"image: 'postgres:18', volumes: ['rows:{HOME}/18']", "true"), 2),
    ],
)
def test_the_first_deploy_names_all_volumes_of_postgres(db, volumes):
    shop = Images().up(db=db)
    first = shop.sources()
    assert ({"db": "true"}, volumes) == (shop.kinds(), len(first))
    assert first == shop.up(db=db).sources()


def test_a_stream_gets_no_second_volume_for_a_mount_that_misses_the_data():
    db = keyed("image: 'postgres:18', volumes: ['rows:/var/lib']", "postgres")
    assert ["shop_rows"] == Images().up("", db=db).sources()


def as_release_0_5():
    return Images().up("", db=keyed(LOGGING, "true"), known={})


@pytest.mark.parametrize("is_planned", [False, True])
def test_the_former_primary_retains_unnamed_volumes(is_planned):
    shop = as_release_0_5()
    place = ((shop.view.service_ids["shop_db"], 1),)
    assert (["unnamed_volumes"], place) == ([*shop.codes()], shop.retained_on("a"))
    if is_planned:
        shop.do(MoveVolumeGroup(id=shop.row.id, node_id=B.id))
        shop.wait(120_000)
    else:
        assert shop.survives_together()
    assert "a retains" in shop.codes()["unnamed_left"]
    shop.up("", db=keyed(LOGGING, "true"))
    assert (["unnamed_left"], place) == ([*shop.codes()], shop.retained_on("a"))
    shop.do(ForgetVolumes(node_id=A.id, names=("shop_db.1",)))
    assert ({}, None) == (shop.codes(), shop.retained_on("a"))


def test_the_former_primary_retains_those_of_a_service_that_follows_the_volume_group():
    sidecar = f"{MARIA}, x-meshswarm: {{placement: {{affinity: [web]}}}}"
    shop = Images().up("", web=keyed(WEB, "true"), db=sidecar)
    shop.kill(A)
    shop.wait(600_000)
    assert "a" != shop.running()["shop_db.1"]
    assert ((shop.view.service_ids["shop_db"], 1),) == shop.retained_on("a")
    assert "a retains" in shop.codes()["unnamed_left"]


def test_a_database_without_a_standby_that_starts_empty_is_a_problem_and_can_return():
    shop = Images().up("", db=MARIA)
    shop.kill(A)
    shop.wait(600_000)
    assert ((shop.view.service_ids["shop_db"], 1),) == shop.retained_on("a")
    assert "with empty unnamed volumes" in shop.codes()["unnamed_left"]
    shop.revive(A)
    shop.up("", db=f"{MARIA}, deploy: {{placement: {{constraints: [node.hostname == a]}}}}")
    assert ("a", "b retains" in shop.codes()["unnamed_left"]) == (shop.running()["shop_db.1"], True)


def test_retained_volumes_outlive_their_service():
    shop = as_release_0_5()
    assert shop.survives_together()
    retained = shop.retained_on("a")
    shop.do(RemoveStack(name="shop"))
    assert ({}, retained) == (shop.codes(), shop.retained_on("a"))


def test_each_removed_service_of_a_name_leaves_its_unnamed_volumes():
    shop, places = Images(), []
    cache = "image: cache, volumes: [/data], deploy: {placement: {constraints: [node.hostname==a]}}"
    for _ in range(3):
        before = shop.up("", cache=cache).view
        assert sorted(places) == list(shop.retained_on("a") or ())
        places.append((service_id := before.service_ids["shop_cache"], 1))
        shop.do(RemoveStack(name="shop"))
        assert sorted(places) == list(shop.retained_on("a"))
        assert concerns_all_nodes(before, shop.view, frozenset({(Table.SERVICES, service_id)}))
