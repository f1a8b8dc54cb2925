"""Requests and connections wait from the loss of a host until the new primary's tasks are ready."""

import json
from functools import partial

import pytest
from attrs import evolve

from meshswarm.cluster.agents.route_feed import _concerned
from meshswarm.entry.services import NETWORK
from meshswarm.features.entry.agent.document import BRIEF, PATIENT, document_of, sources_in
from meshswarm.model.entry import ENTRY
from meshswarm.model.task import Health, Reason, TaskState
from meshswarm.network.endpoints import Standing
from meshswarm.network.ingress import ingresses_of
from meshswarm.network.routes import route_of, routes_of
from meshswarm.network.rules import Balancing, balancing_of, with_successors
from meshswarm.network.takeovers import FORMER_S, WAIT_S, TakeoverHolds
from meshswarm.store.lookups.stopped import stopped
from meshswarm.store.topics.volume_groups import MoveVolumeGroup
from meshswarm.store.view import Table
from tests.network.test_holds import WEB, World, member
from tests.support import outlooks
from tests.support.routed import host, labelled

SERVING, SILENT, LOST = Standing.SERVING, Standing.SILENT, Standing.LOST

# --- what the log says ----------------------------------------------------------------------------


class Taken(World):
    """Lets the tasks on the new primary run, but not become ready."""

    def __init__(self):
        super().__init__(WEB)
        self.source, self.target = self.view.nodes[self.row.primary], self.row.standbys[0].node_id

    def step(self, task):
        if task.status.state is TaskState.STARTING and self.row.last_switch:
            self.report(task, TaskState.RUNNING, health=Health.STARTING)
        else:
            super().step(task)

    def route(self):
        return routes_of(self.view).services[self.view.service_ids["web"]]

    def lose(self):
        self.kill(self.source)
        self.wait(60_000)
        assert not self.route().is_taken_over, "the task of a silent node may still serve"
        self.offer(self.view.nodes[self.target])

    def move(self):
        self.do(MoveVolumeGroup(id=self.row.id, node_id=self.target))
        assert self.route().is_taken_over
        self.take_last_snapshot()
        self.offer(self.view.nodes[self.target])


@pytest.mark.parametrize("switch", [Taken.lose, Taken.move])
@pytest.mark.parametrize("end", [(TaskState.RUNNING,), (TaskState.FAILED, Reason.EXITED)])
def test_a_takeover_lasts_until_the_first_new_task_is_ready_or_has_ended(switch, end):
    world = Taken()
    route = world.route()
    assert (True, (route.id,), False) == (route.has_standby, route.waiters, route.is_taken_over)
    switch(world)
    assert (world.target, True) == (world.live("web").node_id, world.route().is_taken_over)
    world.report(world.live("web"), *end, health=Health.HEALTHY)
    world.control()
    assert not world.route().is_taken_over


@pytest.mark.parametrize("name", ["web", "mariadb"])
def test_a_stopped_service_neither_waits_nor_is_awaited(name):
    specs = {spec.name: spec for spec in (WEB, member("mariadb", networks=(NETWORK,)))}
    world = World(*specs.values())
    route = partial(route_of, key=(Table.SERVICES, world.view.service_ids["mariadb"]))
    assert (world.view.service_ids["web"],) == route(world.view).waiters
    world.deploy(stopped(specs[name]))
    assert () == route(world.view).waiters


def test_a_route_is_derived_again_when_its_group_or_its_stack_changes():
    world = World(WEB, member("mariadb"))
    ids = world.view.service_ids
    for key in ((Table.VOLUME_SETS, world.row.id), (Table.SERVICES, ids["web"])):
        assert (Table.SERVICES, ids["mariadb"]) in set(_concerned(world.view, [key]))


# --- what a node makes of it ----------------------------------------------------------------------

DB_ADDRESS = "10.208.20.2"


def task(number, on, standing=SERVING, of="web"):
    addresses = {ENTRY: f"10.0.0.{number}", outlooks.NET: f"10.208.22.{number}"}
    ports = (outlooks.HTTP,) if of == "db" else ()
    return outlooks.task(number, on, standing, of, addresses=addresses, ports=ports)


ENTRY_TASK = task(9, 1, of=ENTRY)


class Node:
    """Node n1 with an entry. The routed `web` has no volume, and needs `db`, which has one."""

    def __init__(self):
        self.holds = TakeoverHolds()

    def sees(self, *tasks, at_s=0, silent=(), is_taken_over=False, labels=()):
        web = outlooks.service("web", http=labelled(host("shop.test"), *labels), ports=())
        db = outlooks.service("db", has_standby=True, waiters=("web",), is_taken_over=is_taken_over)
        plain = outlooks.outlook(*tasks, ENTRY_TASK, services=[web, db], silent=silent)
        self.outlook = self.holds.added_to(plain, at_s)
        return self

    def document(self, entry=ENTRY_TASK):
        routes = self.outlook.heard
        return document_of(sources_in(routes), routes, entry, "", "http://agent")

    @property
    def waits(self):
        """Return whether requests wait, connections to `db`, and those to its published port."""
        (is_ready,), (port,) = self.document().ready.values(), ingresses_of(self.outlook)
        held = balancing_of(self.outlook, [outlooks.NET]).held
        return not is_ready, DB_ADDRESS in held, port.waits

    @property
    def in_entry(self):
        return with_successors(Balancing(targets={}), self.outlook)


ALL, REQUESTS, NOTHING = (True, True, True), (True, False, False), (False, False, False)


@pytest.mark.parametrize(
    ("standing", "silent", "waits"),
    [(SILENT, ["n2"], ALL), (SILENT, [], NOTHING), (SERVING, ["n2"], NOTHING)],
)
def test_a_host_is_lost_if_neither_the_managers_nor_pings_reach_it(standing, silent, waits):
    assert waits == Node().sees(task(1, 3), task(2, 2, standing, "db"), silent=silent).waits


def test_nothing_waits_while_another_replica_serves():
    tasks = task(1, 3), task(2, 2, SILENT, "db"), task(3, 3, of="db")
    assert NOTHING == Node().sees(*tasks, silent=["n2"]).waits


def test_requests_wait_until_the_app_is_ready_too_and_then_reach_its_new_task():
    node, lost = Node(), (task(1, 2, LOST), task(2, 2, LOST, "db"))
    assert ALL == node.sees(task(1, 2, SILENT), task(2, 2, SILENT, "db"), silent=["n2"]).waits
    steps = [
        (Standing.WAITING, Standing.WAITING, ALL),
        (Standing.STARTING, Standing.WAITING, REQUESTS),
        (SERVING, Standing.STARTING, REQUESTS),
        (SERVING, SERVING, NOTHING),
    ]
    for db, web, waits in steps:
        node.sees(*lost, task(3, 3, web), task(4, 3, db, "db"), is_taken_over=db is not SERVING)
        assert (waits, waits[0]) == (node.waits, "10.0.0.1" in node.in_entry.held)
    assert {"10.0.0.1": ("10.0.0.3",)} == node.in_entry.targets
    assert NOTHING == node.sees(task(3, 3, Standing.UNHEALTHY), task(4, 3, of="db")).waits


def test_a_takeover_that_waits_for_a_person_holds_for_a_while_and_again_after_the_switch():
    node, tasks = Node(), (task(1, 3), task(2, 2, SILENT, "db"))
    for at_s, waits in ((5, ALL), (4 + WAIT_S, ALL), (5 + WAIT_S, NOTHING), (900, NOTHING)):
        assert waits == node.sees(*tasks, silent=["n2"], at_s=at_s).waits
    assert () == balancing_of(node.outlook, [outlooks.NET]).targets[DB_ADDRESS], "it is refused"
    assert ALL == node.sees(task(1, 3), at_s=901, is_taken_over=True).waits


def test_requests_wait_on_if_the_first_new_task_fails():
    node = Node().sees(task(1, 3), is_taken_over=True)
    assert ALL == node.sees(task(1, 3), at_s=1).waits
    assert NOTHING == node.sees(task(1, 3), at_s=WAIT_S).waits


def test_a_database_that_leaves_in_a_move_still_takes_connections():
    tasks = task(1, 3), task(2, 2, Standing.LEAVING, "db")
    assert REQUESTS == Node().sees(*tasks, is_taken_over=True).waits


def test_a_former_address_leads_to_the_successor_until_it_expires_or_is_used_again():
    node = Node().sees(task(1, 2), task(2, 2))
    assert {} == node.in_entry.targets
    assert {"10.0.0.1": ("10.0.0.3",)} == node.sees(
        task(2, 2, of="db"), task(3, 3)
    ).in_entry.targets
    assert {} == node.sees(task(3, 3), at_s=FORMER_S).in_entry.targets


@pytest.mark.parametrize(
    ("entry", "label", "retry", "transport"),
    [
        (ENTRY_TASK, "server.port=80", PATIENT, BRIEF),
        (ENTRY_TASK, "server.scheme=https", PATIENT, None),
        (ENTRY_TASK, "serverstransport=default@internal", PATIENT, "default@internal"),
        (evolve(ENTRY_TASK, addresses={}), "server.port=80", "retry", None),
    ],
)
def test_traefik_keeps_trying_and_keeps_no_idle_connection(entry, label, retry, transport):
    node = Node().sees(task(1, 2), labels=[f"services.s.loadbalancer.{label}"])
    (file,) = (text for name, text in node.document(entry).files.items() if name != "entry.yml")
    http = json.loads(file)["http"]
    assert [retry] == http["routers"]["http-r-web"]["middlewares"]
    assert transport == http["services"]["s-web"]["loadbalancer"].get("serverstransport")
