"""The new holder of the floating address relays the entry's connections to a drained node."""

from unittest import mock

from attrs import evolve

from meshswarm.features.entry.agent import address
from meshswarm.model.entry import ENTRY
from meshswarm.model.network import Port
from meshswarm.network.endpoints import Standing, TaskEndpoint
from meshswarm.network.routes import ServiceRoute, routes_of
from meshswarm.store.persistent_map import Map
from tests.features.entry.test_address import ADDRESS, N1, N2, cluster, drained


def with_entry(view):
    service = ServiceRoute(id="e", name=ENTRY, ports=(Port(target=8080, published=80),))
    task = TaskEndpoint(task_id="t", service_id="e", node_id=N1, slot=0, standing=Standing.LEAVING)
    return evolve(routes_of(view), services=Map(e=service), tasks=Map(t=task))


def test_only_other_nodes_relay_and_only_while_the_drained_one_has_an_entry():
    view = cluster(address=ADDRESS)
    routes = with_entry(drained(view, N1))
    assert "dup to 192.0.2.1 drop" in address.relay_rules(routes, N2)
    assert "" == address.relay_rules(routes, N1)
    assert "" == address.relay_rules(evolve(routes, tasks=Map()), N2)
    assert "" == address.relay_rules(with_entry(view), N2)
    assert "" == address.relay_rules(with_entry(drained(cluster(address="2001:db8::100"), N1)), N2)


def test_the_rules_are_renewed_and_stay_until_they_expire(monkeypatch):
    monkeypatch.setattr(address, "Nftables", nftables := mock.Mock())
    keeper = address.Relay()
    for now_s, rules in ((100, ""), (101, "x"), (102, "x"), (103, "x"), (110, "")):
        keeper.keep(rules, now_s)
    assert 2 == nftables().run.call_count
    keeper.keep("", 103 + address.LINGER_S)
    keeper.keep("", 999)
    assert 3 == nftables().run.call_count
