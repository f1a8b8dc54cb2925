"""The dashboard's host name gets a certificate and DNS records, and no stack gets its requests."""

import json

import pytest
from attrs import evolve

from meshswarm.actions.checks.routes import check_routes_of
from meshswarm.actions.dashboard import check_host
from meshswarm.actions.events import ignore
from meshswarm.entry.labels import MAX_PRIORITY
from meshswarm.entry.routing import route, wanted_names
from meshswarm.errors import Conflict, Denied, Invalid
from meshswarm.features.entry.agent.dashboard import Hop, dashboard_file
from meshswarm.features.entry.decide.dns import goal_of
from meshswarm.features.entry.decide.traefik import service_of
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.entry import ENTRY, DnsSettings, EntrySettings
from meshswarm.network.routes import routes_of
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import PutConfig, PutService
from meshswarm.store.topics.entry import ConfigureEntry, PublishDashboard
from tests.support.fake_cluster import cluster_of, then
from tests.support.routed import host, source, spec

HOST = "ops.example.org"
BLOG = Access(role=AccessRole.DEPLOY, stacks=("blog",), powers=("process",))
VIEW = then(
    cluster_of("n1"),
    ConfigureEntry(settings=EntrySettings()),
    PutConfig(name=ENTRY, data=b""),
    PutService(spec=service_of(EntrySettings())),
    PutService(spec=spec("shop_web", host("shop.test"))),
    PublishDashboard(host=HOST),
)


def test_nodes_and_the_dns_provider_learn_the_host() -> None:
    dns = DnsSettings(provider="cloudflare", secret="token", zones=("example.org",))
    assert (HOST, "shop.test") == goal_of(VIEW, dns, None, 0).domains
    assert HOST == routes_of(VIEW).http_entries[ENTRY].dashboard
    assert not routes_of(then(VIEW, PublishDashboard(host=""))).http_entries


def test_the_host_needs_a_certificate_unless_a_wildcard_has_one() -> None:
    settings, wild = EntrySettings(dashboard=HOST), host("*.example.org")
    ordered = route([source("a", wild, "routers.r.tls.certresolver=default")])
    own = route([source("a", wild, "routers.r.tls.certificate=c", "routers.r.tls.key=k")])
    assert {HOST, "*.example.org"} == wanted_names(ordered, settings)
    assert {"*.example.org"} == wanted_names(ordered, evolve(settings, dns_command="/dns"))
    assert {"*.example.org"} == wanted_names(own, settings)


def test_no_stack_shares_a_host_with_the_dashboard() -> None:
    for name in (HOST, "*.example.org"):
        with pytest.raises(Denied, match="belongs to the dashboard"):
            check_command(PutService(spec=spec("blog_web", host(name))), "ci", BLOG, VIEW)
    with pytest.raises(Invalid) as refused:
        check_routes_of(VIEW, spec("blog_web", host(HOST)), ignore)
    assert "is the address of the dashboard" in refused.value.details[0]
    with pytest.raises(Conflict, match="belongs to stack shop"):
        check_host(VIEW, "shop.test")
    with pytest.raises(Denied, match="needs the role admin"):
        check_command(PublishDashboard(host="x.test"), "ci", Access(role=AccessRole.DEPLOY), VIEW)


def test_the_routers_win_over_all_labels_even_while_the_agent_cannot_listen() -> None:
    http = json.loads(dashboard_file(HOST, "", Hop()))["http"]
    assert {"http", "https"} == {router["entrypoints"] for router in http["routers"].values()}
    assert all(int(router["priority"]) > MAX_PRIORITY for router in http["routers"].values())
    assert "servers" not in http["services"]["dashboard"]["loadbalancer"]


def test_a_node_of_the_last_release_must_be_upgraded_first() -> None:
    (node,) = VIEW.nodes.values()
    old = evolve(node, description=evolve(node.description, meshswarm_version="0.6.0"))
    with pytest.raises(Conflict, match=r"n1 still runs meshswarm 0\.6\.0"):
        check_host(evolve(VIEW, nodes=VIEW.nodes.set(node.id, old)), HOST)
