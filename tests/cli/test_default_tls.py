"""The HTTPS that a route gets if its file says nothing. The cluster is in memory."""

import pytest
from attrs import evolve

from meshswarm.model.entry import Certificate, Issued, SealedKey
from meshswarm.store.persistent_map import Map
from tests.cli.test_entry import ROUTE, User
from tests.support.wired import LOOPBACK, WiredClient, wired

SHOP = ROUTE % "{host: shop.example.org}"
PLAIN, SECURE = {"web": ["http"]}, {"web": ["https"], "web-redirect": ["http"]}


@pytest.fixture
def user(tmp_path, capsys):
    return User(tmp_path, capsys)


def schemes(user):
    return {row["router"]: row["schemes"] for row in user.listed()["routes"]}


def ordered(user):
    return [row["name"] for row in user.listed()["certificates"]]


@pytest.mark.parametrize(
    ("http", "names"),
    [
        ("{host: shop.example.org}", ["shop.example.org"]),
        ("{host: [shop.lan, a.org, b.org]}", ["a.org", "b.org"]),
        ("{host: shop.example.org, tls: none}", []),
        ("{host: [shop, 192.0.2.1, a.test, a.localhost, a.internal, a.home.arpa, '*.lan']}", []),
    ],
)
def test_public_names_get_https(user, http, names):
    user.enable()
    assert "warning" not in user.deploy(ROUTE % http)
    assert (SECURE if names else PLAIN, names) == (schemes(user), ordered(user))


def test_a_stack_that_comes_before_the_entry_gets_https(user):
    user.deploy(SHOP)
    user.enable()
    assert schemes(user) == SECURE


@pytest.mark.parametrize("label", ["entrypoints=web", "rule=Host(`other.lan`)", "tls=false"])
def test_labels_that_extend_the_route_decide(user, label):
    user.enable()
    user.deploy(f'{SHOP[:-1]}, labels: ["traefik.http.routers.web.{label}"]}}')
    assert schemes(user) == PLAIN


def test_without_an_authority_a_route_stays_plain(user):
    user.enable("--authority=none")
    assert "warning" not in user.deploy(SHOP)
    assert schemes(user) == PLAIN


@pytest.mark.parametrize("is_local", [True, False])
def test_a_local_cluster_and_a_proxy_of_the_user_get_no_labels_for_https(user, is_local):
    if is_local:
        user.client = WiredClient(wired(LOOPBACK))
    user.deploy(SHOP if is_local else f"{SHOP}, proxy: {{image: traefik}}")
    labels = user.client.view.find_service("shop_web").spec.labels
    assert [] == [key for key in labels if "tls" in key or "redirect" in key]


def test_a_wildcard_without_a_dns_challenge_is_refused_with_the_ways_out(user):
    user.enable()
    assert "or write `tls: none`" in user.deploy(ROUTE % "{host: '*.example.org'}", fails=True)


def test_a_running_site_redirects_once_it_has_its_certificate_and_keeps_its_tasks(user):
    user.enable()
    user.deploy(ROUTE % "{host: shop.example.org, tls: none}")
    before = user.client.view.find_service("shop_web")
    for _ in range(2):
        assert "to stay with plain HTTP, write `tls: none`" in user.deploy(SHOP)
        assert ({"web": ["http", "https"]}, ["shop.example.org"]) == (schemes(user), ordered(user))
    assert user.listed()["problems"] == []
    key = SealedKey(sealed=b"", key_id="k")
    issued = Issued(chain="", key=key, authority="", not_before_ms=0, not_after_ms=2**42)
    row = Certificate(name="shop.example.org", issued=issued)
    user.client.view = evolve(user.client.view, certificates=Map({row.name: row}))
    assert user.listed()["certificates"][0]["message"] == "deploy again to redirect HTTP"
    assert "warning" not in user.deploy(SHOP)
    assert user.listed()["certificates"][0]["message"] == ""
    after = user.client.view.find_service("shop_web")
    assert (SECURE, before.revision, before.spec.task) == (
        schemes(user),
        after.revision,
        after.spec.task,
    )


def test_a_running_site_stays_plain_while_a_node_runs_an_earlier_release(user):
    user.enable()
    user.deploy(ROUTE % "{host: shop.example.org, tls: none}")
    view = user.client.view
    (node,) = view.nodes.values()
    late = evolve(node, description=evolve(node.description, meshswarm_version="0.6.0"))
    user.client.view = evolve(view, nodes=view.nodes.set(node.id, late))
    user.deploy(SHOP)
    assert schemes(user) == PLAIN
