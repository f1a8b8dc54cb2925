"""Where a node sends the connections to a published port."""

import pytest
from attrs import evolve
from hypothesis import given

from meshswarm.agent.network.netserver.forwarding import Targets
from meshswarm.model.volume import Mount, MountKind
from meshswarm.network.endpoints import PREFERENCE, Standing
from meshswarm.network.ingress import ingresses_of
from meshswarm.network.routes import routes_of
from tests.support import builders
from tests.support.outlooks import HTTP, NET, node, outlook, outlooks, service, task

N2, N3 = ("10.208.0.2", 8080), ("10.208.0.3", 8080)
HELD = {"node_ports": ((8080, HTTP.protocol),)}


def only(*tasks, **more):
    (ingress,) = ingresses_of(outlook(*tasks, **more))
    return ingress


def test_other_nodes_get_connections_by_their_number_of_tasks():
    assert (N2, N2, N3) == only(task(1, 2), task(2, 2), task(3, 3)).targets


def test_a_task_that_leaves_gets_only_what_other_nodes_still_pass_on():
    ingress = only(task(1, 1, Standing.LEAVING), task(2, 2))
    assert ((N2,), (("10.208.22.1", 80),)) == (ingress.targets, ingress.arriving)


def test_a_silent_node_is_used_only_if_no_other_has_a_task():
    assert (N3,) == only(task(1, 2), task(2, 3), silent=["n2"]).targets
    assert (N2,) == only(task(1, 2), silent=["n2"]).targets


def test_a_task_outside_the_overlay_is_reached_by_the_netserver():
    apart = task(1, 2, addresses={}, host_ports={"80/tcp": 4001})
    ingress = only(apart, nodes=[node(1), node(2, is_wired=False)])
    assert ((), (("192.0.2.2", 4001),)) == (ingress.targets, ingress.forward.far)


def test_of_two_services_with_one_port_the_nodes_own_wins_and_else_the_older():
    both = [service("web", created_at_ms=2), service("old", created_at_ms=1)]
    assert "shop_web" == only(task(1, 1), task(2, 2, of="old"), services=both).service
    assert "shop_old" == only(task(1, 3), task(2, 2, of="old"), services=both).service


def test_tasks_of_a_revision_without_the_port_do_not_take_it_from_another_service():
    both = [service("web", created_at_ms=2), service("old", created_at_ms=1)]
    without, with_port = task(2, 1, of="old", ports=()), task(3, 3, of="old")
    beside = only(task(1, 1), without, with_port, services=both)
    assert ("shop_web", (("10.208.22.1", 80),)) == (beside.service, beside.targets)
    far = only(task(1, 2), without, services=both)
    assert ("shop_web", (N2,)) == (far.service, far.targets)


def test_a_host_port_of_another_service_is_left_alone_before_its_task_runs():
    own = task(1, 1, Standing.WAITING, "other", ports=(evolve(HTTP, is_ingress=False),), **HELD)
    assert () == ingresses_of(outlook(own, task(2, 2)))


def test_a_port_is_kept_free_for_a_process_and_forwarded_until_that_runs():
    ingress = only(task(1, 1, Standing.WAITING, is_process=True, **HELD), task(2, 2))
    assert (None, (N2,)) == (ingress.forward, ingress.targets)


def test_the_port_of_an_earlier_revision_answers_while_its_tasks_run():
    moved = [service("web", ports=(evolve(HTTP, published=9090),))]
    found = ingresses_of(outlook(task(1, 2), services=moved))
    assert {8080: (N2,), 9090: ()} == {ingress.port: ingress.targets for ingress in found}


@given(outlooks())
def test_a_port_leads_to_fit_tasks_and_is_passed_on_at_most_once(seen):
    (web,) = (ingress for ingress in ingresses_of(seen) if ingress.port == 8080)
    fit = [
        endpoint for endpoint in seen.endpoints.get("web", ()) if endpoint.standing in PREFERENCE
    ]
    own = {
        (endpoint.addresses[NET], 80): endpoint.standing
        for endpoint in fit
        if endpoint.node_id == "n1"
    }
    assert (bool(fit), bool(own)) == (bool(web.targets), bool(web.arriving))
    assert set(web.arriving) <= own.keys()
    if serving := {target for target, standing in own.items() if standing is Standing.SERVING}:
        assert serving == set(web.targets)


DATABASE = evolve(HTTP, target=5432)
OWN_DATA = (Mount(kind=MountKind.VOLUME, source="data", target="/var/lib/postgresql"),)


@pytest.mark.parametrize(
    ("port", "fields", "is_private"),
    [
        (DATABASE, {"image": "postgres:17"}, True),
        (DATABASE, {"image": "shop-db"}, True),
        (HTTP, {"image": "valkey/valkey:8"}, True),
        (evolve(DATABASE, host_ip="0.0.0.0"), {"image": "postgres:17"}, False),
        (HTTP, {"image": "all-in-one", "mounts": OWN_DATA}, False),
        (HTTP, {"image": "eclipse-mosquitto"}, False),
    ],
)
def test_the_port_of_a_database_is_private_unless_it_names_all_addresses(port, fields, is_private):
    row = builders.service("db", ports=(port,), **fields)
    (route,) = routes_of(builders.view([], [row], [])).services.values()
    assert is_private == only(services=[route]).is_private


def test_a_removed_port_stays_private_while_its_task_runs():
    assert only(task(1, 2, ports=(DATABASE,)), services=[service("web", ports=())]).is_private


@pytest.mark.parametrize(
    ("client", "is_admitted"),
    [
        *(
            (own, True)
            for own in ("::1", "fd7a::1", "fe80::1%lo", "::ffff:100.64.0.9", "192.0.2.3")
        ),
        *((other, False) for other in ("2001:db8::1", "::ffff:192.0.2.4", "203.0.113.9")),
    ],
)
def test_a_private_port_admits_only_nodes_and_private_networks(client, is_admitted):
    private = only(services=[service("web", is_database=True)])
    assert is_admitted == Targets(private.forward).admits(client)
    assert Targets(only().forward).admits(client)
