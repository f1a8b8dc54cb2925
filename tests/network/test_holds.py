"""Requests wait while their service or its database is replaced on purpose, and only then."""

import pytest
from attrs import evolve

from meshswarm.cluster.agents.node_method import NodeCall
from meshswarm.entry.traffic import ANSWERING
from meshswarm.errors import Denied
from meshswarm.features.entry.access import METHODS
from meshswarm.features.entry.agent.document import document_of, sources_in
from meshswarm.features.entry.agent.holds import FOR_OTHERS_S, Holds
from meshswarm.model.entry import ENTRY
from meshswarm.model.rollout import FailureAction, UpdateOrder, UpdatePolicy
from meshswarm.model.service import Dependency
from meshswarm.model.task import Health, Reason, TaskState
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.network.endpoints import Standing
from meshswarm.network.routes import held_by, routes_of
from meshswarm.network.rules import balancing_of
from meshswarm.store.commands import PutService, RestartService
from meshswarm.store.lookups.replacements import clients_of
from meshswarm.store.lookups.stopped import stopped
from meshswarm.store.topics.nodes import AnnounceShutdown
from meshswarm.store.topics.volume_groups import MoveVolumeGroup
from tests.support import outlooks
from tests.support.routed import labelled
from tests.support.standby_world import StandbyWorld, stateful

JOINT = StandbyPolicy(is_joint=True)
ROUTE = {"traefik.http.routers.r.rule": "Host(`shop.test`)"}


def member(name, *needs, **fields):
    needed = tuple(Dependency(service=other) for other in needs)
    return stateful(name, f"{name}_data", standby=JOINT, stack="s", depends_on=needed, **fields)


WEB = evolve(member("web"), labels=ROUTE)


class World(StandbyWorld):
    """Records whose requests wait at each step, and the order in which tasks end and start."""

    def __init__(self, *specs):
        super().__init__()
        self.order, self.unheld = [], []
        self.deploy(*(specs or (WEB, member("mariadb"))))
        self.wait(60_000)
        self.order, self.unheld = [], []

    def step(self, task):
        super().step(task)
        state = self.view.tasks[task.id].status.state
        if state in (TaskState.RUNNING, TaskState.SHUTDOWN):
            self.order.append(f"{task.service_name} {state.label}")
        live = (other for other in self.view.tasks.values() if other.is_live and other.is_healthy)
        missing = {*self.view.service_ids} - {"worker", *(other.service_name for other in live)}
        if missing and not self.held():
            self.unheld.append(task.name)

    def held(self):
        ids = {
            key for service in self.view.services.values() for key in held_by(self.view, service)
        }
        return sorted(self.view.services[service_id].spec.name for service_id in ids)

    def restart(self, name):
        assert self.propose(RestartService(service_id=self.view.service_ids[name])).error is None

    def live(self, name):
        return next(x for x in self.view.tasks_of(self.view.service_ids[name])[::-1] if x.is_live)

    def until_held(self):
        self.control()
        while not self.held():
            self.step(self.movable()[0])
            self.control()


@pytest.mark.parametrize("name", ["web", "mariadb"])
def test_requests_wait_from_the_stop_until_the_successor_is_ready(name):
    world = World()
    world.restart(name)
    world.wait(60_000)
    assert [f"{name} shutdown", f"{name} running"] == world.order
    assert ([], []) == (world.unheld, world.held())


def test_a_move_stops_the_app_first_and_starts_it_last():
    world = World(WEB, member("mariadb"), member("worker", "web"))
    world.do(MoveVolumeGroup(id=world.row.id, node_id=(target := world.row.standbys[0].node_id)))
    world.take_last_snapshot()
    world.offer(world.view.nodes[target])
    world.wait(10_000)
    stops = ["worker shutdown", "web shutdown", "mariadb shutdown"]
    assert [*stops, "mariadb running", "web running", "worker running"] == world.order
    assert ([], []) == (world.unheld, world.held())


def test_requests_wait_through_a_failing_probe_and_a_crash_of_a_release():
    policy = UpdatePolicy(order=UpdateOrder.STOP_FIRST, failure_action=FailureAction.ROLLBACK)
    world = World(spec := evolve(WEB, update=policy))
    world.report(releasing(world, spec), TaskState.RUNNING, health=Health.NOT_READY)
    assert ["web"] == world.held()
    world.report(world.live("web"), TaskState.FAILED, Reason.EXITED)
    world.wait(60_000)
    assert ([], []) == (world.unheld, world.held())
    assert "web" == world.view.spec_of(world.live("web")).task.image


def releasing(world, spec):
    """Release a new image, and return its task once that starts."""
    world.propose(PutService(spec=evolve(spec, task=evolve(spec.task, image=f"{spec.name}:2"))))
    world.until_held()
    while (new := world.live(spec.name)).status.state < TaskState.STARTING:
        world.step(world.movable()[0])
        world.control()
    return new


@pytest.mark.parametrize("name", ["web", "mariadb"])
@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.CONTINUE])
def test_requests_wait_no_longer_once_the_rollout_has_failed(name, action):
    policy = UpdatePolicy(order=UpdateOrder.STOP_FIRST, failure_action=action, healthy_deadline_s=9)
    specs = {spec.name: evolve(spec, update=policy) for spec in (WEB, member("mariadb"))}
    world = World(*specs.values())
    world.report(new := releasing(world, specs[name]), TaskState.RUNNING, health=Health.STARTING)
    assert ["web"] == world.held()
    world.wait(60_000)
    assert Health.STARTING is world.view.tasks[new.id].status.health
    assert [] == world.held()


@pytest.mark.parametrize(
    ("holder", "goes_to_zero", "is_ready"),
    [("web", False, True), (None, True, True), ("db", False, False)],
)
def test_each_route_is_ready_by_its_own_port(holder, goes_to_zero, is_ready):
    labels = labelled(*(f"services.{port}.loadbalancer.server.port={port}" for port in (80, 81)))
    web = outlooks.service("web", http=labels, goes_to_zero=goes_to_zero)
    services = [
        evolve(service, holds=("web",) if service.id == holder else ())
        for service in (web, outlooks.service("db"))
    ]
    half = outlooks.task(1, 1, Standing.STARTING, addresses={ENTRY: "10.0.0.1"}, closed_ports=(81,))
    routes = outlooks.outlook(evolve(half, node_id="n2"), services=services).routes
    document = document_of(sources_in(routes), routes, half, "", "http://agent")
    assert {"80-web": is_ready, "81-web": False} == document.ready
    assert {"80-web": ["10.0.0.1:80"], "81-web": []} == document.places


def test_a_crash_a_stop_and_a_failing_probe_hold_nothing():
    world = World()
    world.restart("web")
    world.wait(60_000)
    world.report(world.live("web"), TaskState.RUNNING, health=Health.NOT_READY)
    assert [] == world.held()
    world.report(world.live("web"), TaskState.FAILED, Reason.EXITED)
    world.control()
    assert [] == world.held()
    world.wait(60_000)
    world.propose(PutService(spec=stopped(WEB)))
    world.control()
    assert [] == world.held()


def test_requests_wait_for_a_host_that_reboots_with_the_data():
    world = World(evolve(WEB, standby=None))
    task = world.live("web")
    node = world.view.nodes[task.node_id]
    world.propose(AnnounceShutdown(node_id=node.id, incarnation=node.incarnation))
    assert ["web"] == world.held()
    world.report(task, TaskState.FAILED, Reason.VANISHED)
    world.control()
    assert ["web"] == world.held()


def test_a_database_is_not_needed_by_its_own_dependencies():
    world = World(WEB, member("setup"), member("mariadb", "setup"), member("redis"))
    for name in ("mariadb", "redis"):
        clients = clients_of(world.view, world.view.service_named(name))
        assert {world.view.service_ids["web"]} == clients


def test_a_database_that_stays_away_does_not_block_its_app_for_ever():
    world, holds = World(WEB, member("mariadb")), Holds()
    web = world.view.service_ids["web"]
    routes = routes_of(world.view)
    route = evolve(routes.services[web], id="db", holds=(web,))
    routes = evolve(routes, services=routes.services.set("db", route))
    assert (web,) == holds.limited(routes, 5).services["db"].holds
    assert () == holds.limited(routes, 5 + FOR_OTHERS_S).services["db"].holds


def test_a_worker_may_ask_only_about_the_services_that_wait_for_its_task():
    world = World()
    peer, ids = world.view.nodes[world.live("mariadb").node_id], world.view.service_ids

    def ask(*names):
        body = [ids[name] for name in names]
        call = NodeCall(peer=peer, node_id=peer.id, method=ANSWERING, body=body)
        METHODS[ANSWERING].check_worker(world.view, call)

    with pytest.raises(Denied):
        ask("web")
    world.restart("mariadb")
    world.until_held()
    ask("web")
    with pytest.raises(Denied):
        ask("web", "mariadb")


@pytest.mark.parametrize(
    ("holds", "standing", "waits"),
    [
        (("app",), Standing.WAITING, True),
        ((), Standing.WAITING, False),
        (("app",), Standing.LEAVING, False),
    ],
)
def test_connections_to_a_database_wait_while_its_successor_starts(holds, standing, waits):
    services = [outlooks.service("web", holds=holds)]
    seen = outlooks.outlook(outlooks.task(1, 1, standing), services=services)
    assert waits == bool(balancing_of(seen, [outlooks.NET]).held)
