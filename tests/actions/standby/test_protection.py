"""`standby: auto` gives all data of a stack one group, and a later deploy keeps that choice."""

import pytest
from attrs import evolve

from meshswarm.actions.events import ignore
from meshswarm.actions.services.one_off import one_off_spec
from meshswarm.actions.stacks.prepare import USUAL, checked_stack
from meshswarm.actions.stacks.selection import narrowed
from meshswarm.actions.stacks.spec_changes import changes_of
from meshswarm.actions.standby.protection import protected
from meshswarm.compose.load import load
from meshswarm.errors import Conflict, Invalid
from meshswarm.model.pipe import PipeKind, PipeRequest
from meshswarm.model.volume_group import PoolFacts
from meshswarm.store.commands import PutService, PutStack, RemoveStack
from meshswarm.store.topics.cluster import SetDefaults
from tests.control.standby.test_findings import describe
from tests.control.standby.test_joins import World
from tests.support.standby_world import A, B, C, unconverted

AUTO = "x-meshswarm: {standby: auto}"
DB = "image: postgres:17, volumes: ['rows:/var/lib/postgresql/data']"
WEB = "image: web, volumes: ['files:/files']"
CACHE = "image: redis, volumes: ['cache:/data']"
APART = "x-meshswarm: {placement: {together: false}}"
ALL_THREE = {("shop_cache", "shop_files", "shop_rows")}


def keyed(service, standby):
    return f"{service}, x-meshswarm: {{volumes: {{standby: {standby}}}}}"


def project(top, **services):
    lines = [top, "services:", *(f"  {name}: {{{text}}}" for name, text in services.items())]
    text = "\n".join([*lines, "volumes: {rows: , files: , cache: }"])
    places = {"file": "compose.yaml", "directory": "/shop", "read": lambda _: None}
    return load(text.encode(), name="shop", environment={}, **places)


class Shop(World):
    def up(self, top=AUTO, **services):
        self.told = []
        stack = checked_stack(self.view, project(top, **services), USUAL, self.told.append)
        self.do(PutStack(spec=stack))
        self.wait(300_000)
        return self

    def kinds(self):
        standbys = {x.spec.name[5:]: x.spec.standby for x in self.view.services.values()}
        return {k: v and ("postgres" if v.streams else "true") for k, v in standbys.items()}

    def has_told(self, words):
        return any(words in notice.text for notice in self.told)


def new_cluster():
    shop = Shop()
    shop.do(SetDefaults(standby=True))
    return shop


def test_one_line_makes_one_volume_group_that_takes_over_together():
    shop = Shop().up(db=DB, web=WEB, cache=CACHE)
    assert (ALL_THREE, True) == (shop.groups(), shop.survives_together())


def test_services_without_data_still_spread():
    shop = Shop().up(db=DB, web=WEB, proxy="image: proxy, deploy: {replicas: 3}")
    assert 3 == len({on for name, on in shop.running().items() if "proxy" in name})


def test_postgres_is_mirrored_even_if_it_is_the_only_data():
    shop = Shop().up(db=DB)
    assert ({"db": "true"}, True) == (shop.kinds(), shop.row.mirror is not None)


def test_a_limit_that_release_0_6_has_stored_is_no_change():
    limited = keyed(WEB, "true, max_loss: 30s")
    stack = checked_stack(Shop().view, project("", web=limited), USUAL, ignore)
    (web,) = stack.services
    old = evolve(web, standby=evolve(web.standby, allows_loss=False))
    shop = Shop()
    shop.do(PutStack(spec=evolve(stack, services=(old,))))
    shop.view = unconverted(shop.view)
    services = shop.view.services
    assert services == shop.up("", web=limited).view.services


def test_a_written_limit_is_a_change_of_a_mirrored_group_even_at_one_minute():
    shop = Shop().up("", web=keyed(WEB, "true"))
    before = shop.view.service_named("shop_web").spec
    shop.up("", web=keyed(WEB, "true, max_loss: 1m"))
    (change,) = changes_of(before, shop.view.service_named("shop_web").spec, {})
    assert ("max_loss added", 60) == (str(change), shop.row.max_loss_s)


def test_a_key_on_a_service_overrides_the_line():
    shop = Shop().up(db=keyed(DB, "postgres"), web=keyed(WEB, 2), cache=CACHE)
    assert {("shop_rows",), ("shop_cache", "shop_files")} == shop.groups()
    assert 2 == shop.of("shop_cache").policy.copies


def test_a_later_release_never_changes_the_kind():
    streaming = Shop().up(db=keyed(DB, "postgres")).up(db=DB, web=WEB)
    assert {"db": "postgres", "web": "true"} == streaming.kinds()
    assert {"db": "true"} == Shop().up(db=DB, web=WEB).up(db=DB).kinds()
    streaming.up(db=keyed(DB, "true"), web=WEB)
    assert {("shop_files", "shop_rows")} == streaming.groups()


def test_the_same_file_again_changes_nothing():
    shop = Shop().up(db=DB, web=WEB)
    services = shop.view.services
    assert [] == shop.started_by(lambda: shop.up(db=DB, web=WEB))
    assert services == shop.view.services


def test_the_line_gathers_plain_volumes_from_three_nodes():
    shop = Shop().up("", db=DB, web=WEB, cache=CACHE)
    assert (set(), 3) == (shop.groups(), len(set(shop.running().values())))
    shop.up(db=DB, web=WEB, cache=CACHE)
    assert (ALL_THREE, True) == (shop.groups(), shop.survives_together())


def test_the_line_replaces_the_keys_of_each_service():
    shop = Shop().up("", db=keyed(DB, "postgres"), web=keyed(WEB, "true"), cache=CACHE)
    shop.up(db=DB, web=WEB, cache=CACHE)
    assert (ALL_THREE, True) == (shop.groups(), shop.survives_together())


def test_removing_the_line_ends_the_standby_with_a_warning():
    shop = Shop().up(db=DB, web=WEB).up("", db=DB, web=WEB)
    assert ({"db": None, "web": None}, True) == (shop.kinds(), shop.has_told("ends"))


@pytest.mark.parametrize(
    ("web", "why"),
    [
        ("image: web, volumes: ['files:/files', '/srv/media:/media']", "the path /srv/media"),
        ("image: web, volumes: ['/srv/media:/media']", "the path /srv/media"),
        (f"{WEB}, network_mode: host", "the host's network"),
        (f"{WEB}, scale: 2, {APART}", "on several nodes"),
        (f"{WEB}, runtime: runsc", "a runtime"),
        (f"{WEB}, deploy: {{placement: {{constraints: [node.hostname == c]}}}}", "only one node"),
    ],
)
def test_what_cannot_be_protected_runs_as_before_and_is_named(web, why):
    shop = Shop().up(db=DB, web=web, cache=CACHE)
    assert {("shop_cache", "shop_rows")} == shop.groups()
    assert (True, True) == (shop.has_told("shop_web gets no standby"), shop.has_told(why))
    assert "shop_web.1" in shop.running()


def test_services_that_cannot_share_a_node_get_a_volume_group_each():
    db = f"{DB}, deploy: {{placement: {{constraints: [node.hostname != a]}}}}"
    apart = "x-meshswarm: {placement: {anti_affinity: [db]}}"
    shop = Shop().up(db=db, web=f"{WEB}, {apart}")
    assert ({("shop_rows",), ("shop_files",)}, True) == (shop.groups(), shop.has_told("one moment"))


def test_services_that_fit_no_node_together_get_a_volume_group_each():
    large = "deploy: {resources: {reservations: {memory: 5g}}}"
    shop = Shop().up(db=f"{DB}, {large}", web=f"{WEB}, {large}")
    assert (2, 2, True) == (len(shop.groups()), len(shop.running()), shop.has_told("capacity"))


def test_a_change_that_would_end_what_the_file_asks_for_is_refused():
    shop = Shop().up(db=DB, web=WEB)
    with pytest.raises(Conflict, match="host's network"):
        shop.up(db=DB, web=f"{WEB}, network_mode: host")


def test_the_default_protects_a_new_stack_unless_its_file_refuses():
    assert {("shop_files", "shop_rows")} == new_cluster().up("", db=DB, web=WEB).groups()
    assert set() == new_cluster().up("x-meshswarm: {standby: false}", db=DB, web=WEB).groups()


def test_the_default_changes_no_stack_that_exists():
    shop = Shop().up("", db=DB, web=WEB)
    shop.do(SetDefaults(standby=True))
    assert set() == shop.up("", db=DB, web=WEB).groups()


def test_a_run_before_the_first_deploy_leaves_the_stack_new():
    shop, (web,) = new_cluster(), project("", web=WEB).spec.services
    request = PipeRequest(kind=PipeKind.RUN, argv=("migrate",))
    shop.do(PutService(spec=one_off_spec(shop.view, web, request)))
    assert "true" == shop.up("", db=DB, web=WEB).kinds()["db"]
    assert {("shop_files", "shop_rows")} == shop.groups()


def test_services_that_are_deployed_one_by_one_get_one_volume_group():
    shop = new_cluster()
    for name in ("shop_db", "shop_web", "shop_cache"):
        whole = protected(shop.view, project("", db=DB, web=WEB, cache=CACHE), ignore)
        part = narrowed(shop.view, whole, {name})
        shop.do(PutStack(spec=checked_stack(shop.view, part, USUAL, ignore)))
        shop.wait(300_000)
    assert (ALL_THREE, True) == (shop.groups(), shop.survives_together())


def test_a_plan_shows_the_line_in_a_few_words():
    old, new = (Shop().up(top, db=DB, web=WEB).view.service_named("shop_db") for top in ("", AUTO))
    assert {
        "x-meshswarm.standby none -> auto",
        "standby.copies none -> 1",
        "the stack's volume group added",
    } == set(map(str, changes_of(old.spec, new.spec, {})))


def test_a_stack_keeps_the_default_that_it_began_with():
    shop = new_cluster().up("", app="image: app")
    shop.do(SetDefaults(standby=False))
    assert {"app": None, "web": "true"} == shop.up("", app="image: app", web=WEB).kinds()


@pytest.mark.parametrize("change", ["network_mode: host", "runtime: runsc"])
def test_only_the_file_ends_a_standby_of_the_default(change):
    shop = new_cluster().up("", db=DB, web=WEB)
    with pytest.raises(Conflict) as refused:
        shop.up("", db=DB, web=f"{WEB}, {change}")
    assert "standby: false" in str((refused.value.details, refused.value.hint))
    assert {("shop_files", "shop_rows")} == shop.groups()
    shop.up("", db=DB, web=keyed(f"{WEB}, {change}", "false"))
    assert {("shop_rows",)} == shop.groups()


def test_the_default_refuses_no_first_deploy():
    shop = new_cluster().up("", db=DB, web=f"{WEB}, network_mode: host")
    assert ({("shop_rows",)}, 2) == (shop.groups(), len(shop.running()))
    bare = new_cluster()
    for node in (A, B, C):
        describe(bare, node, volume_pool=PoolFacts(mirror_obstacle="no XFS"))
    bare.up("", web=WEB, cache=CACHE)
    assert (set(), 2, True) == (bare.groups(), len(bare.running()), bare.has_told("no XFS"))


def without_engines(shop):
    for node in (A, B, C):
        describe(shop, node, volume_pool=PoolFacts(obstacle="its engine does not answer"))
    return shop


def test_the_default_ends_no_standby_while_no_node_can_keep_it():
    shop = without_engines(new_cluster().up("", db=DB, web=WEB)).up("", db=DB, web=WEB)
    assert {("shop_files", "shop_rows")} == shop.groups()
    shop.do(RemoveStack(name="shop"))
    with pytest.raises(Conflict, match="no node can run"):
        shop.up("", db=DB, web=WEB)


def test_a_mistyped_constraint_ends_no_standby():
    web = f"{WEB}, deploy: {{placement: {{constraints: [node.hostname == typo]}}}}"
    with pytest.raises(Conflict):
        new_cluster().up("", web=WEB).up("", web=web)


def test_volumes_keep_their_kind_of_standby_after_down():
    shop = new_cluster().up("", db=DB, web=WEB)
    shop.do(RemoveStack(name="shop"))
    shop.wait(60_000)
    assert {"db": "true"} == shop.up("", db=DB).kinds()


def test_another_value_at_the_top_is_refused():
    with pytest.raises(Invalid) as refused:
        project("x-meshswarm: {standby: postgres}", db=DB)
    assert "must be auto or false" in str(refused.value.details)
