"""A standby covers unnamed volumes too, and no takeover deletes those that it does not cover."""

import re

import pytest
from attrs import evolve

from meshswarm.actions.events import ignore
from meshswarm.actions.stacks.prepare import USUAL, checked_stack
from meshswarm.actions.stacks.project import find_project, load_with
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.errors import Conflict, NotFound, Unavailable
from meshswarm.formats import codec
from meshswarm.model.given_names import Declared, for_slot, given_name, has_given_name, renewal_of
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

    def up(self, top=AUTO, *, known=IMAGES, renew=(), reuse=(), **services):
        self.told, loaded = [], project(top, **services)
        loaded = evolve(loaded, renewed=frozenset(renew), reused=frozenset(reuse))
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

    def down(self, *, keeps_revisions=True):
        self.do(RemoveStack(name="shop", keeps_revisions=keeps_revisions))
        self.wait(60_000)
        return self

    def offered(self):
        """Return the volumes to which the printed command returns."""
        return re.findall(r"--reuse-volume (\S+)", " ".join(map(str, self.told)))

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
SECOND, THIRD = (given_name("shop_db", "/var/lib/mysql", generation=n) for n in (2, 3))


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
def test_the_printed_option_finds_the_volume_after_down_with_or_without_a_standby(top, db):
    shop = Images().up(db=MARIA).down().up(top, db=db)
    assert (False, [ROWS]) == (GIVEN in shop.sources(), shop.offered())
    shop.up(top, db=db, reuse=[ROWS])
    assert ([GIVEN], True) == (shop.sources(), "shop_db.1" in shop.running())
    assert ([GIVEN], []) == (shop.up(top, db=db).sources(), shop.offered())


@pytest.mark.parametrize("keeps_revisions", [True, False])
@pytest.mark.parametrize("db", [MARIA, LOGGING])
def test_down_and_up_renew_the_volume_and_retain_the_old_one(db, keeps_revisions):
    shop = Images().up(db=db).down(keeps_revisions=keeps_revisions).up(db=db)
    assert (SECOND, [ROWS]) == (shop.sources()[-1], shop.offered())
    second = "shop_db_var-lib-mysql.v2_1"
    assert {ROWS, second} <= {name for group in shop.groups() for name in group}
    assert (SECOND, []) == (shop.up(db=db).sources()[-1], shop.offered())
    shop.down(keeps_revisions=keeps_revisions).up(db=db)
    assert (THIRD, [second]) == (shop.sources()[-1], shop.offered())


def test_a_renewed_volume_survives_its_node():
    shop = Images().up(db=LOGGING).up(db=LOGGING, renew=["shop_db"])
    assert (SECOND, True) == (shop.sources()[-1], shop.survives_together())


def test_the_volume_that_was_used_last_is_offered():
    shop = Images().up(db=MARIA).down().up(db=MARIA).up(db=MARIA, reuse=[ROWS])
    assert ([THIRD], [ROWS]) == (shop.down().up(db=MARIA).sources(), shop.offered())


def test_the_option_right_after_down_renews_nothing():
    shop = Images().up(db=MARIA).down().up(db=MARIA, reuse=[ROWS])
    assert ([GIVEN], [], {(ROWS,)}) == (shop.sources(), shop.offered(), shop.groups())


@pytest.mark.parametrize("is_up_again", [False, True])
def test_a_rollback_after_down_has_the_old_data(is_up_again):
    shop = Images().up(db=MARIA).down()
    if is_up_again:
        shop.up(db=MARIA)
    shop.do(RollBackStack(name="shop", to=1))
    shop.wait(300_000)
    assert ([GIVEN], True) == (shop.sources(), "shop_db.1" in shop.running())


@pytest.mark.parametrize("db", [MARIA, LOGGING, keyed("image: 'postgres:17'", "postgres")])
def test_renewing_gives_a_running_service_the_next_generation(db):
    shop = Images().up(db=db)
    first = shop.sources()[-1]
    shop.up(db=db, renew=["shop_db"])
    second = first.replace("_{{", ".v2_{{")
    assert (second, [for_slot(first, 1)]) == (shop.sources()[-1], shop.offered())
    assert (False, True) == (shop.has_told("{{"), "shop_db.1" in shop.running())
    assert for_slot(second, 1) in {name for group in shop.groups() for name in group}
    revision = shop.view.find_service("shop_db").revision
    assert revision == shop.up(db=db).view.find_service("shop_db").revision


def test_renewing_without_a_standby_changes_a_label_that_only_a_rollback_undoes():
    def renewal():
        return renewal_of(shop.view.find_service("shop_db").spec.task)

    shop = Images().up("", db=MARIA).up("", db=MARIA, renew=["shop_db"])
    assert ([], True) == (shop.sources(), shop.has_told("meshswarm rollback -p shop"))
    first = renewal()
    shop.up("", db=f"{MARIA}, command: other")
    assert "" != first == renewal()
    shop.do(RollBackStack(name="shop", to=1))
    assert "" == renewal()
    shop.up("", db=MARIA, renew=["shop_db"])
    assert renewal() not in ("", first)


def test_only_an_earlier_volume_of_a_present_path_can_be_reused():
    shop = Images().up(db=LOGGING).up(db=LOGGING, renew=["shop_db"])
    for name in ("shop_cache", "shop_db_var-lib-mysql.v7_1"):
        with pytest.raises(NotFound, match=name):
            shop.up(db=LOGGING, reuse=[name])
    with pytest.raises(Conflict, match="same path"):
        shop.up(db=LOGGING, reuse=[ROWS, "shop_db_var-lib-mysql.v2_1"])
    with pytest.raises(NotFound, match=ROWS):  # no node could inspect the image
        shop.down().up(db=LOGGING, known={}, reuse=[ROWS])


def test_nothing_is_renewed_while_a_node_runs_the_last_release():
    shop = Images().up(db=MARIA).down()
    node = shop.view.nodes[C.id]
    node = evolve(node, description=evolve(node.description, meshswarm_version="0.6.0"))
    view, loaded = evolve(shop.view, nodes=shop.view.nodes.set(C.id, node)), project(AUTO, db=MARIA)
    with pytest.raises(Unavailable) as refusal:
        checked_stack(view, evolve(loaded, declared={"shop_db": IMAGES["mariadb"]}), USUAL, ignore)
    assert f"--reuse-volume {ROWS}" in refusal.value.hint


def test_the_data_of_an_earlier_stack_never_replaces_newer_unnamed_data():
    shop = Images().up(db=MARIA).down().up("", known={}, db=MARIA)
    home = shop.running()["shop_db.1"]
    assert [SECOND] == shop.up(db=MARIA).sources()
    assert home == shop.first_place("shop_db_var-lib-mysql.v2_1")


def test_a_stack_is_not_gathered_without_its_unnamed_volumes():
    shop = Images().up("", db=LOGGING, web=keyed(WEB, "true"))
    before = shop.running()
    shop.up(known={}, db=LOGGING, web=keyed(WEB, "true"))
    assert (before, True) == (shop.running(), shop.has_told("one moment"))
    shop.up(db=LOGGING, web=keyed(WEB, "true"))
    assert (before["shop_db.1"], 1) == (shop.first_place(ROWS), len(shop.groups()))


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
