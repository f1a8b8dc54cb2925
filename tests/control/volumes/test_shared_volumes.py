"""All tasks that mount a volume run on its node, and are released and taken over together."""

import pytest
from attrs import evolve

from meshswarm.actions.checks.before import check_services
from meshswarm.actions.events import ignore
from meshswarm.errors import Conflict
from meshswarm.model.node import Availability
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import TaskState
from meshswarm.model.volume import LostNode
from meshswarm.store.commands import PutStack, RemoveStack, ScaleService, UpdateNode
from meshswarm.store.topics.volumes import ForgetVolumes
from tests.actions.standby.test_protection import ALL_THREE, CACHE, DB, WEB, Shop, new_cluster
from tests.control.volumes.test_homes import created, database, ended, held, volume
from tests.support.builders import task, view
from tests.support.deciding import decided
from tests.support.one_host import Hosts, docker_node, on, stack_of

N1, N2, N3 = docker_node("n1"), docker_node("n2", cpus=64), docker_node("n3", cpus=64)
IN_DOCKER = {"runtime": RuntimeKind.DOCKER, "image": "app"}
MEDIA = "volumes: {media: {}}"
WRITES, READS = "volumes: ['media:/media']", "volumes: ['media:/media:ro']"
ONCE = "deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}"
APART = "x-meshswarm: {placement: {together: false}}"


def scale(world, name, replicas):
    command = ScaleService(service_id=world.view.find_service(name).id, replicas=replicas)
    assert world.propose(command).error is None


def running(world):
    return [row for row in world.view.tasks.values() if row.status.state is TaskState.RUNNING]


@pytest.mark.parametrize(
    "services",
    [
        {"web": f"{WRITES}, scale: 3"},
        {"web": f"{READS}, scale: 3"},
        {"web": f"{WRITES}, scale: 2", "proxy": f"{READS}, scale: 2", "worker": WRITES},
        {"web": f"{WRITES}, scale: 3", "worker": f"{WRITES}, {on('c')}"},
    ],
)
def test_a_first_deploy_starts_all_users_on_one_node(services):
    hosts = Hosts()
    hosts.deploy(MEDIA, **services)
    assert (len(hosts.where()), None in hosts.where()) == (1, False)


@pytest.mark.parametrize(
    ("top", "web"),
    [
        ("volumes: {media: {name: 'media-{{.Task.Slot}}'}}", WRITES),
        ("volumes: {media: {name: 'media-{{.Node.Hostname}}'}}", WRITES),
        ("volumes: {media: {driver: rexray}}", WRITES),
        (MEDIA, f"{WRITES}, {APART}"),
    ],
)
def test_replicas_spread_if_they_ask_for_volumes_of_their_own(top, web):
    hosts = Hosts()
    hosts.deploy(top, web=f"{web}, scale: 3")
    assert hosts.where() == {"a", "b", "c"}


def test_added_replicas_and_other_stacks_join_the_data():
    hosts = Hosts()
    hosts.deploy(MEDIA, web=WRITES)
    home = hosts.where()
    for replicas in (3, 1, 4):
        scale(hosts, "shop_web", replicas)
        hosts.settle()
        assert (hosts.where(), len(running(hosts))) == (home, replicas)
    external = "volumes: {media: {external: true, name: shop_media}}"
    hosts.deploy(external, "edge", proxy=f"{READS}, scale: 2")
    assert hosts.where() == home


def test_all_replicas_of_a_renamed_service_find_the_data():
    hosts = Hosts()
    hosts.deploy(MEDIA, web=f"{WRITES}, {on('c')}")
    hosts.propose(RemoveStack(name="shop"))
    hosts.settle()
    hosts.deploy(MEDIA, app=f"{WRITES}, scale: 3")
    assert hosts.where() == {"c"}


def test_the_first_slot_finds_data_that_only_a_later_one_has_used():
    assert created(
        view([N1, N2, N3], [database(**IN_DOCKER)], held_volumes=[held("db", "2", N1)])
    ) == {"db.1": "n1"}


def test_the_first_node_has_the_capacity_for_all_replicas():
    hosts = Hosts(docker_node("a", cpus=2), docker_node("b", cpus=3), docker_node("c", cpus=2))
    reserving = "deploy: {replicas: 3, resources: {reservations: {cpus: '1'}}}"
    hosts.deploy(MEDIA, web=f"{WRITES}, {reserving}")
    assert hosts.where() == {"b"}
    scale(hosts, "shop_web", 4)
    hosts.settle()
    assert hosts.where() == {"b", None}
    assert "shop_media is on b, which has fewer than 1 CPUs" in hosts.why("shop_web")


def test_the_first_node_meets_an_affinity_for_another_stack():
    hosts = Hosts()
    hosts.deploy(name="base", proxy=on("c"))
    near = "x-meshswarm: {placement: {affinity: [base_proxy]}}"
    hosts.deploy(MEDIA, web=f"{WRITES}, scale: 2, {near}")
    assert hosts.where() == {"c"}


def test_replicas_wait_for_their_lost_node_and_leave_it_together():
    hosts = Hosts()
    hosts.deploy(MEDIA, web=f"{WRITES}, scale: 2")
    (home,) = hosts.where()
    hosts.lose(home, 60_000)
    scale(hosts, "shop_web", 3)
    hosts.lose(home, 5_000)
    assert hosts.where() == {home, None}
    hosts.propose(ForgetVolumes(node_id=hosts.row(home).id, names=("shop_media",)))
    hosts.lose(home, 60_000)
    assert (len(hosts.where()), hosts.where() & {home, None}) == (1, set())


def test_a_drain_before_the_first_start_splits_nothing():
    hosts = Hosts()
    hosts.propose(PutStack(spec=stack_of(MEDIA, web=f"{WRITES}, scale: 3")))
    hosts.control()
    (first,) = hosts.where()
    hosts.propose(UpdateNode(node_id=hosts.row(first).id, availability=Availability.DRAIN))
    hosts.settle()
    assert len({row.node_id for row in hosts.view.held_volumes.values()}) == 1
    assert (len(hosts.where()), len(running(hosts))) == (1, 3)


def test_a_replica_of_a_cache_does_not_return_to_the_volume_that_the_others_gave_up():
    cache = database(replicas=2, on_lost_node=LostNode.EMPTY, **IN_DOCKER)
    rows = [held("db", "1", N2, at=9), held("db", "2", N1, at=2)]
    assert created(view([N1, N2], [cache], [task(cache, 1, N2)], held_volumes=rows)) == {
        "db.2": "n2"
    }


@pytest.mark.parametrize("is_external", [False, True])
def test_replicas_on_a_split_volume_stay_with_their_parts(is_external):
    web = database("db", volume(external=is_external), replicas=2, **IN_DOCKER)
    rows = [held("db", "1", N1), held("db", "2", N2)]
    both = view([N1, N2], [web], [task(web, 1, N1), task(web, 2, N2)], held_volumes=rows)
    assert decided(both).commands == ()
    crashed = view([N1, N2], [web], [task(web, 1, N1), ended(web, 2, N2)], held_volumes=rows)
    assert created(crashed) == {"db.2": "n2"}


# --- the checks -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("services", "said"),
    [
        ({"web": f"{WEB}, {ONCE}"}, "`max_replicas_per_node` spreads shop_web"),
        ({"web": f"{WEB}, {on('a')}", "worker": f"{WEB}, {on('b')}"}, "no node suits all"),
    ],
)
def test_a_rule_that_would_split_a_volume_is_refused_with_the_ways_out(services, said):
    with pytest.raises(Conflict, match=said) as refused:
        Shop().up("", **services)
    assert all(way in refused.value.hint for way in ("{{.Task.Slot}}", "together: false"))


def test_scaling_is_refused_if_it_would_split_a_volume_or_destroy_a_database():
    limited = f"{WEB}, deploy: {{placement: {{max_replicas_per_node: 1}}}}"
    shop = Shop().up("", web=limited, worker=WEB, db=DB, cache=CACHE)
    for name, said in (("web", "spreads"), ("db", "destroys"), ("cache", "destroys")):
        more = evolve(shop.view.find_service(f"shop_{name}").spec, replicas=2)
        with pytest.raises(Conflict, match=said):
            check_services(shop.view, [more], ignore)


# --- with a standby -------------------------------------------------------------------------------


def test_replicas_get_the_default_standby_and_take_over_together():
    shop = new_cluster().up("", db=DB, web=f"{WEB}, scale: 2", worker=WEB, cache=CACHE)
    assert (shop.groups(), shop.has_told("no standby")) == (ALL_THREE, False)
    scale(shop, "shop_web", 3)
    shop.wait(10_000)
    assert (len(shop.running()), shop.survives_together()) == (6, True)


def test_a_drain_moves_all_replicas_with_their_group():
    shop = new_cluster().up("", web=f"{WEB}, scale: 3")
    before = shop.row.primary
    shop.do(UpdateNode(node_id=before, availability=Availability.DRAIN))
    shop.wait(120_000)
    assert shop.row.primary != before
    assert [row.node_id for row in running(shop)] == [shop.row.primary] * 3


class Counting(Shop):
    """A cluster that records how many tasks have run at once."""

    def __init__(self):
        self.counts = set()
        super().__init__()

    def control(self):
        super().control()
        self.counts.add(len(running(self)))


@pytest.mark.parametrize(
    ("more", "counts"),
    [
        ("scale: 2, ports: ['80:80']", {2, 3}),
        ("scale: 2", {1, 2}),
        ("scale: 1, ports: ['80:80']", {0, 1}),
    ],
)
def test_replicas_are_released_one_by_one_and_a_single_one_stops_first(more, counts):
    shop = Counting().up(web=f"{WEB}, {more}")
    shop.counts.clear()
    shop.up(web=f"{WEB}, {more}, command: [new]")
    assert shop.counts - {4} == counts
    assert {row.revision for row in running(shop)} == {2}


def test_a_takeover_in_the_middle_of_a_release_finishes_it_on_the_standby():
    web = f"{WEB}, scale: 3, ports: ['80:80']"
    shop = Shop().up(web=web)
    (spec,) = (row.spec for row in shop.view.services.values())
    stack = stack_of(name="shop", web="")
    newer = evolve(spec, task=evolve(spec.task, command=("new",)))
    lost = shop.view.nodes[shop.row.primary]
    shop.do(PutStack(spec=evolve(stack, services=(newer,))))
    shop.work()
    assert {row.revision for row in running(shop)} == {1, 2}
    shop.kill(lost)
    shop.wait(120_000)
    assert shop.row.primary != lost.id
    assert [(x.revision, x.node_id) for x in running(shop)] == [(2, shop.row.primary)] * 3
