"""`meshswarm entry`, and what `deploy` does with routes. The cluster is in memory."""

import asyncio
import json
from pathlib import Path
from unittest.mock import Mock

import pytest
from attrs import evolve

from meshswarm.actions.checks import routes as checks
from meshswarm.cli.cluster.summary import summary
from meshswarm.cli.entry.overview import document
from meshswarm.cli.main import main
from meshswarm.entry.services import lacks_network
from meshswarm.model.entry import ENTRY, EntryStatus
from meshswarm.model.network import Protocol, about_closed_port
from meshswarm.model.vitals import Observation
from meshswarm.store.persistent_map import Map
from tests.support.fake_cluster import FakeClient, cluster_of, running
from tests.support.wired import PLAIN, WiredClient, wired

ROUTE = "web: {image: x, x-meshswarm: {http: %s}}"
LABELS = 'web: {image: x, labels: ["traefik.http.routers.r.rule=Host(`a.test`)"]}'
OWN = f'{LABELS}, proxy: {{image: "traefik:v2.11", ports: ["80:80"]}}'


class User:
    def __init__(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.client, self.folder, self.capsys = FakeClient(cluster_of("n1")), folder, capsys

    def run(self, *arguments: str, fails: bool = False) -> str:
        code = main(list(arguments), self.client.connect)
        self.out, said = self.capsys.readouterr()
        assert fails == (code != 0), said
        return " ".join(said.split())

    def enable(self, *options: str, fails: bool = False) -> str:
        return self.run(
            "entry", "enable", "-d", "--authority=https://ca.test", *options, fails=fails
        )

    def deploy(self, services: str, *more: str, name: str = "shop", fails: bool = False) -> str:
        file = self.folder / f"{name}.yml"
        file.write_text(f"services: {{{services}}}")
        return self.run("deploy", str(file), "-d", "--name", name, *more, fails=fails)

    def listed(self) -> dict:
        self.run("entry", "ls")
        self.run("entry", "ls", "-o", "json")
        return json.loads(self.out)

    def is_attached(self, name: str = "shop_web") -> bool:
        return not lacks_network(self.client.view.find_service(name).spec)


@pytest.fixture
def user(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> User:
    return User(tmp_path, capsys)


@pytest.mark.parametrize(
    ("more", "is_busy", "is_untested"),
    [
        ("", False, True),
        ("", True, False),
        (", probes: {readiness: {tcp: {port: 80}}}", False, False),
    ],
)
def test_a_release_that_only_had_to_open_its_port_is_named(user, more, is_busy, is_untested):
    user.enable()
    user.deploy(ROUTE % f"{{host: a.test, port: 80}}{more}" + ", db: {image: x}")
    view = running(user.client.view)
    key = view.find_service("shop_web").id
    view = evolve(view, observations=Map({key: Observation(service_id=key, is_busy=is_busy)}))
    named = [note.split()[1] for note in checks.untested(view, ["shop_web", "shop_db", "gone"])]
    assert ["shop_web"] * is_untested == named


@pytest.mark.parametrize(
    ("change", "names"),
    [
        ("image: y", ["shop_web"]),
        ("image: x, labels: [team=a]", []),
        ("image: x, deploy: {labels: [team=a]}", []),
    ],
)
def test_a_change_of_labels_is_no_release(user, change, names):
    user.deploy("web: {image: x}")
    before = user.client.view
    user.deploy(f"web: {{{change}}}")
    assert names == list(checks.released(before, user.client.view, ["shop_web"]))


def test_the_short_form_gives_a_route_a_redirect_and_certificates(user: User) -> None:
    user.enable()
    user.deploy(ROUTE % "{host: [a.test, B.test], path: /api/, port: 3000, tls: auto}")
    listed = user.listed()
    rule = "(Host(`a.test`) || Host(`b.test`)) && (Path(`/api`) || PathPrefix(`/api/`))"
    routes = {row["router"]: (row["rule"], row["schemes"]) for row in listed["routes"]}
    assert {"web": (rule, ["https"]), "web-redirect": (rule, ["http"])} == routes
    states = {row["name"]: row["state"] for row in listed["certificates"]}
    assert {"a.test": "ordering", "b.test": "ordering"} == states


@pytest.mark.parametrize(
    ("http", "words"),
    [
        ("{path: /}", "needs a `host`"),
        ("{host: []}", "names no host"),
        ("{host: 'https://a.test'}", "is not a host name"),
        ("{host: a, path: api}", "is not a path"),
        ("{host: a, tls: always}", "self-signed"),
        ("{host: '*.test', tls: auto}", "shop_web: *.test is a wildcard: set"),
        ("{host: a.test}", "Host(`a.test`) is routed by blog_web already"),
    ],
)
def test_a_route_that_cannot_work_is_refused(user: User, http: str, words: str) -> None:
    user.enable()
    user.deploy(LABELS, name="blog")
    for more in ((), ("--dry-run",)):
        assert words in user.deploy(ROUTE % http, *more, fails=True)
    assert "shop" not in user.client.view.stacks


def test_labels_change_nothing_until_one_command_starts_the_entry(user: User) -> None:
    assert "`meshswarm entry enable` starts it" in user.deploy(LABELS)
    user.deploy(LABELS, name="twin")
    assert not user.is_attached()
    assert "twin_web is not routed until you deploy it again" in user.enable()
    assert (True, False) == (user.is_attached(), user.is_attached("twin_web"))
    user.deploy(LABELS)
    assert "unchanged" in user.out


def test_a_stack_with_its_own_traefik_stays_as_it_is(user: User) -> None:
    assert "entry" not in user.deploy(OWN)
    assert "shop_proxy publishes port 80 already" in user.enable(fails=True)
    user.enable("--http-port=81")
    user.deploy(OWN)
    assert not user.is_attached()
    assert [] == user.listed()["problems"]


def test_settings_stay_until_they_are_changed_or_cleared(user: User) -> None:
    user.enable("--email=a@b.test", "--trusted-proxy=10.0.0.1", "--constraint=node.role==manager")
    for _ in range(2):
        user.run("entry", "disable", "-d")
    assert ENTRY not in user.client.view.service_ids
    user.enable("--email=", "--constraint=")
    settings = user.listed()["settings"]
    found = [settings[key] for key in ("email", "constraints", "trusted_proxies")]
    assert ["", [], ["10.0.0.1/32"]] == found


@pytest.mark.parametrize(
    "option",
    [
        "--authority=http://ca.test",
        "--authority-ca=/dev/null",
        "--dns-command=/bin/sh -c x",
        "--trusted-proxy=somebody",
        "--label=traefik.http.routers.r.tls=true",
        "--argument=--api.insecure",
        "--http-port=443",
    ],
)
def test_a_bad_option_changes_nothing(user: User, option: str) -> None:
    user.enable(option, fails=True)
    assert not user.client.view.http_entries


def test_a_constraint_that_no_node_meets_is_refused(user: User) -> None:
    user.enable()
    said = user.enable("--constraint=node.labels.edge==true", fails=True)
    assert "no node meets node.labels.edge==true" in said
    assert [] == user.listed()["settings"]["constraints"]


def test_a_middleware_that_a_route_needs_cannot_be_dropped(user: User) -> None:
    first, second = (f"--label=traefik.http.middlewares.{name}.compress=true" for name in "ab")
    user.enable(first)
    user.deploy(LABELS.replace("]", ", traefik.http.routers.r.middlewares=a]"))
    assert "shop_web: router r: no label defines" in user.enable(second, fails=True)
    user.enable(first, second)


@pytest.mark.parametrize("verb", ["plan", "deploy -d"])
def test_a_middleware_that_no_router_names_gets_a_warning(user: User, verb: str) -> None:
    user.enable()
    services = LABELS.replace("]", ", traefik.http.middlewares.auth.basicauth.users=a:b]")
    (file := user.folder / "shop.yml").write_text(f"services: {{{services}}}")
    said = user.run(*verb.split(), "-f", str(file), "-p", "shop")
    assert "shop_web: no router uses the middleware auth" in said + user.out


def test_a_filter_narrows_the_tables_that_have_its_key(user: User) -> None:
    user.enable()
    routed = "{0}: {{image: x, x-meshswarm: {{http: {{host: {0}.test}}}}}}"
    user.deploy(", ".join(map(routed.format, "ab")))
    nodes = user.listed()["nodes"]
    user.run("entry", "ls", "-o", "json", "--filter", "hosts=b.test")
    found = json.loads(user.out)
    assert (["shop_b"], nodes) == ([row["service"] for row in found["routes"]], found["nodes"])


@pytest.mark.parametrize(
    ("port", "reason", "advice"),
    [
        (80, "Address already in use", "`ss -lnp --tcp sport = 80` shows who has the port"),
        (443, "Permission denied", "`sysctl net.ipv4.ip_unprivileged_port_start=443`"),
    ],
)
def test_a_node_without_a_port_of_the_entry_is_not_named_for_dns(
    user: User, port: int, reason: str, advice: str
) -> None:
    problem = about_closed_port(port, Protocol.TCP, ENTRY, reason)
    unrelated = about_closed_port(8080, Protocol.TCP, "web", reason)
    closed = evolve(PLAIN, address="192.0.2.2", problems=(problem,))
    user.client = WiredClient(wired(evolve(PLAIN, problems=(unrelated,)), closed))
    user.enable()
    view = user.client.view
    listed = document(view, dict.fromkeys(view.nodes, EntryStatus()), 0)
    states = [(row["state"], row["message"]) for row in listed["nodes"]]
    assert [("serving", ""), ("waiting", problem)] == states
    assert [PLAIN.address] == listed["addresses"]
    assert problem.endswith(advice)
    assert any(line.endswith(problem) for line in summary(view, (), view.clock_ms))


async def test_a_node_that_does_not_answer_holds_up_no_command(monkeypatch):
    monkeypatch.setattr(checks, "ANSWER_S", 0.01)
    monkeypatch.setattr(checks, "standing_of", lambda *_: checks.Standing.SERVING)
    view = Mock(nodes={"n": Mock(id="n")}, **{"tasks_of.return_value": [Mock(node_id="n")]})
    found = await checks.statuses_of(Mock(entry_status=lambda _: asyncio.Event().wait()), view)
    assert "has not answered" in found["n"].obstacle
