"""The HTTP entry on three hosts: Traefik in containers, and a private authority."""

import http.client
import json
import socket
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import partial
from ipaddress import ip_address, ip_network

import pytest

from meshswarm.model.entry import ENTRY
from tests.support.dev import Dev, eventually
from tests.support.docker_engine import IMAGE
from tests.support.firewalls import close_with_ufw
from tests.support.http_entry import (
    TRAEFIK,
    Address,
    ask,
    authority,
    connected,
    get,
    load,
    put_traefik,
)
from tests.support.passkeys import Authenticator
from tests.support.patience import PATIENCE_S
from tools.rig.fleet import CLIENTS, Fleet, fleet

pytestmark = [pytest.mark.engines, pytest.mark.traefik]

NAMES = ("a", "b", "c")
HOST = "shop.test"
PROXY = 77
"""The number of the IPv6 address of a trusted proxy."""

SERVE = r"""
mkdir -p /tmp/w/cgi-bin; cd /tmp/w; echo $$VERSION > index.html
printf '#!/bin/sh\nsleep 3; echo; cat /tmp/w/index.html' > cgi-bin/slow
printf '#!/bin/sh\necho; echo $$HTTP_X_REAL_IP' > cgi-bin/client
chmod +x cgi-bin/*; exec httpd -f -p 80
"""


def shop(version: str) -> str:
    """Two replicas that end at once when they are stopped, with all their open requests."""
    web = {
        "image": IMAGE,
        "command": ["sh", "-c", SERVE],
        "environment": {"VERSION": version},
        "stop_signal": "SIGKILL",
        "deploy": {"replicas": 2, "update_config": {"order": "start-first", "monitor": "0s"}},
        "x-meshswarm": {
            "http": {"host": HOST, "tls": "auto"},
            "probes": {
                "startup": {"tcp": {"port": 80}, "interval": "200ms", "failure_threshold": 500}
            },
        },
    }
    return json.dumps({"services": {"web": web}})


@pytest.fixture
def hosts() -> Iterator[Fleet]:
    """Hosts that accept only the cluster's own port. The first two have Traefik's image."""
    with (
        tempfile.TemporaryDirectory(prefix="meshswarm-test-", dir="/dev/shm") as memory,
        fleet(*NAMES, environment={"MESHSWARM_AGENT_FILES_DIR": memory, "no_proxy": "*"}) as made,
    ):
        put_traefik(made.folder, *(made.engines[name].url for name in NAMES[:2]))
        for name in NAMES:
            close_with_ufw(made.rig, name)
        yield made


def check_clients_over_ipv6(hosts: Fleet, trust: ssl.SSLContext) -> None:
    """The entry sees their addresses, or a substitute through `c`. Only the proxy is believed."""
    a, b, c, me = (hosts.rig.add_ipv6(name) for name in (*NAMES, CLIENTS))
    proxy = hosts.rig.add_ipv6(CLIENTS, PROXY)

    def seen(node: str, source: str, preface: bytes = b"", **headers: str) -> str:
        with socket.create_connection((node, 443), PATIENCE_S, (source, 0)) as plain:
            plain.sendall(preface)
            with closing(http.client.HTTPConnection(HOST)) as connection:
                connection.sock = trust.wrap_socket(plain, server_hostname=HOST)
                return ask(connection, "/cgi-bin/client", headers).body

    claim, preface = {"X-Real-Ip": "10.1.2.3"}, b"PROXY TCP4 10.1.2.3 10.0.0.1 1 443\r\n"
    assert [me, me, me] == [seen(a, me), seen(b, me), seen(a, me, **claim)]
    assert ip_address(seen(c, me, **claim)) in ip_network("247.0.0.0/8")
    assert ["10.1.2.3"] * 2 == [seen(a, proxy, **claim), seen(a, proxy, preface)]
    with suppress(ssl.SSLError):  # Traefik either ignores the line or takes it for plain HTTP
        assert me == seen(a, me, preface)


def test_every_node_serves_https_through_updates_and_the_loss_of_the_leader(hosts: Fleet) -> None:
    dev, me = Dev(hosts.folder), hosts.rig.address(CLIENTS)
    a, b, c = addresses = [hosts.rig.address(name) for name in NAMES]
    eventually(lambda: dev.try_("node", "ls", "-o", "json").stdout.count('"ready"') == 3)
    with authority(hosts.folder, me, 80) as pebble:
        pebble.point(HOST, c)
        where = (f"--image={TRAEFIK}", "--constraint=node.hostname!=c")
        dev.run("cluster", "elect", "a")
        trusted = f"--trusted-proxy=2001:db8::{PROXY}"
        dev.run("entry", "enable", *where, trusted, *pebble.options, "--detach")
        dev.deploy(shop("1"), "--detach")
        secure = [partial(get, (address, 443), HOST, tls=pebble.trust) for address in addresses]
        eventually(lambda: [a, b] == dev.run("entry", "ls", "-o", "name").split())
        eventually(lambda: ["1"] * 3 == [request().body for request in secure])
        assert [301] * 3 == [get((address, 80), HOST).status for address in addresses]
        assert [me] * 3 == [request("/cgi-bin/client").body for request in secure]
        check_clients_over_ipv6(hosts, pebble.trust)
        line = f"wget -qO- web && ! nc -w 1 t_web.{ENTRY} 80 -e true 2>&1"
        said = dev.run("run", "t_web", "--", "sh", "-c", line)
        assert ["1", "nc: timed out"] == said.splitlines(), "it stays out of the shared network"

        slow = [partial(request, "/cgi-bin/slow") for request in secure]
        with (
            closing(connected((b, 443), HOST, pebble.trust)) as held,
            load(*secure, *slow, partial(ask, held)) as answers,
        ):
            (file := hosts.folder / "new.yml").write_text(shop("2"))
            dev.run("deploy", str(file), "--name=t", timeout_s=2 * PATIENCE_S)
            eventually(lambda: len(hosts.running("t_web")) == 2)
        assert {(200, "1"), (200, "2")} == {(answer.status, answer.body) for answer in answers}
        (serial,) = {answer.serial for answer in answers}
        assert 1 == pebble.issued

    # The authority is gone too. So a new Traefik can have the certificate only from the cluster.
    hosts.crash("a")
    (old,) = hosts.running(ENTRY)
    hosts.engines["b"].docker("kill", old.id)
    left = [partial(request, timeout_s=2.0) for request in secure[1:]]
    eventually(lambda: all((one := ask_()).body == "2" and one.serial == serial for ask_ in left))


@pytest.mark.covered_by(
    "tests/api/test_public.py::test_sessions_and_begun_logins_outlast_their_manager",
    "tests/api/test_public.py::test_the_hop_needs_the_key_of_traefik_and_a_node_with_the_entry",
    "tests/integration/test_http_entry.py::test_an_invited_browser_logs_in_with_a_passkey",
)
def test_the_dashboard_and_its_logins_outlast_the_leader(hosts: Fleet) -> None:
    dev, name = Dev(hosts.folder), "ops.test"
    a, b, c = ((hosts.rig.address(host), 443) for host in NAMES)
    eventually(lambda: dev.try_("node", "ls", "-o", "json").stdout.count('"ready"') == 3)
    with authority(hosts.folder, hosts.rig.address(CLIENTS), 80) as pebble:
        pebble.point(name, c[0])
        dev.run("cluster", "elect", "a")
        where = (f"--image={TRAEFIK}", "--constraint=node.hostname!=c")
        dev.run("entry", "enable", *where, *pebble.options, timeout_s=PATIENCE_S)
        dev.run("dashboard", "--publish", name, timeout_s=PATIENCE_S)
    ask_at = partial(get, host=name, tls=pebble.trust, timeout_s=5.0)
    eventually(lambda: all(ask_at(node, path="/join").status == 200 for node in (a, b, c)))

    def post(node: Address, step: str, **fields: object) -> tuple[dict, dict[str, str]]:
        with closing(connected(node, name, pebble.trust)) as connection:
            origin = {"Origin": f"https://{name}"}
            connection.request("POST", f"/passkey/{step}", json.dumps(fields), origin)
            with connection.getresponse() as answer:
                assert 200 == answer.status, answer.read()
                cookie = answer.getheader("Set-Cookie", "").partition(";")[0]
                return json.load(answer), {"Cookie": cookie}

    link, phone = dev.run("client", "add", "anna", "--role=view", "--invite"), Authenticator(name)
    secret = link.strip().partition("#")[2]
    begun, _ = post(a, "register/begin", invitation=secret)
    _, own = post(c, "register", invitation=secret, answer=phone.create(begun["options"]), **begun)
    begun, _ = post(a, "login/begin")
    hosts.crash("a")
    eventually(lambda: all(ask_at(node, path="/ui/", headers=own).status == 200 for node in (b, c)))
    eventually(lambda: dev.try_("node", "ls", "-o", "json").stdout.count('"down"') == 1)
    _, new = post(b, "login", answer=phone.get(begun["options"]), **begun)
    assert ">anna<" in ask_at(b, path="/ui/", headers=new).body
