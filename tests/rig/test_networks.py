"""Services reach each other on three hosts, and clients reach them on each of the hosts.

The hosts drop forwarded packets by default, and filter by the reverse path. Host `a` also drops
what arrives for itself, as ufw does, except on the ports that the manual names.
"""

import os
import signal
import socket
import subprocess
from contextlib import contextmanager
from ipaddress import ip_address, ip_network

import pytest

from meshswarm.model.network import substitutes_of
from tests.rig.test_services import are_ready, view
from tests.support.dev import eventually
from tests.support.firewalls import close_with_ufw
from tests.support.shop_hosts import PATIENT, Shop
from tools.rig.answerer import ask, ask_over
from tools.rig.fleet import CLIENTS, fleet
from tools.rig.traffic import load, service

pytestmark = pytest.mark.engines

WEB, APP, PLAIN = 8080, 8081, 8082

LOOK_UP = """
#include <arpa/inet.h>
#include <netdb.h>
#include <stdio.h>
int main(int count, char **names) {
    struct addrinfo wanted = {.ai_socktype = SOCK_STREAM}, *found;
    int error = getaddrinfo(names[1], 0, &wanted, &found);
    if (error) {
        fputs(gai_strerror(error), stderr);
        return 1;
    }
    for (; found; found = found->ai_next)
        puts(inet_ntoa(((struct sockaddr_in *) found->ai_addr)->sin_addr));
}
"""


@pytest.fixture(scope="module")
def stack():
    settings = PATIENT | {
        "MESHSWARM_AGENT_RUNTIMES": "docker,process",
        "MESHSWARM_NETWORK_WIREGUARD": "false",
    }
    with fleet("a", "b", "c", live_restore=("a", "b"), environment=settings) as hosts:
        close_with_ufw(hosts.rig, "a")
        eventually(lambda: are_ready(hosts))
        services = {
            "web": service(on="!= a", replicas=2, ports=[f"{WEB}:80", f"{WEB}:80/udp"]),
            "app": service(on="== a", ports=[f"{APP}:80"], networks=["back", "default"]),
            "db": service(on="== b", networks={"back": {"aliases": ["sql"]}}, container_name="pg"),
            "each": service(on="== b"),
            "plain": service(on="== a", is_process=True, ports=[f"{PLAIN}:80", f"{PLAIN}:80/udp"]),
        }
        services["each"]["deploy"]["endpoint_mode"] = "dnsrr"
        idle = service(replicas=0, networks={"back": {"aliases": ["many"]}})
        services |= {f"idle{number}": idle for number in range(60)}
        shop = Shop(hosts)
        shop.deploy(services, networks={"back": {"internal": True}})
        yield shop


@pytest.fixture
def shop(stack):
    """The stack at rest, with a task of `web` on `b` and one on `c`."""
    eventually(lambda: are_ready(stack.hosts))
    eventually(lambda: not any(is_troubled(stack.node(name)) for name in "abc"))
    eventually(lambda: len(stack.hosts.running("shop_web")) <= 2)  # no task is on its way
    if {"b", "c"} != {container.host for container in stack.hosts.running("shop_web")}:
        stack.run("service", "scale", "shop_web=1")
        stack.run("service", "scale", "shop_web=2")
    stack.await_answers(WEB, APP, PLAIN)
    eventually(lambda: sorted(stack.addresses("web")) == stack.ask("a", APP, "resolve tasks.web"))
    return stack


def is_troubled(node):
    return node.conditions or "no answer" in str(node.description.wire.problems)


@contextmanager
def no_request_lost(shop):
    """Make 50 new connections a second, by every node and by name; and requests that last 2 s."""
    quick = [shop.request(host, WEB) for host in "abc"] + [shop.request("a", APP, "call web 80")]
    slow = [shop.request(host, WEB, "who 2") for host in "abc"]
    with load(quick) as new, load(slow, per_s=3) as held:
        eventually(lambda: held.answers or held.failures)
        yield new
        before = len(new.answers)
        eventually(lambda: len(new.answers) >= before + 25 or new.failures)
    assert ([], []) == (new.failures, held.failures)


# --- names and addresses --------------------------------------------------------------------------


def test_all_names_of_a_service_are_known_on_another_host(shop):
    web, db = [shop.virtual("web")], [shop.virtual("db", "back")]
    expected = {
        **dict.fromkeys(("web", "WEB", "web.shop", "shop_web"), web),
        **dict.fromkeys(("db", "sql", "pg"), db),
        "tasks.web": sorted(shop.addresses("web")),
        f"web.{shop.tasks('web')[0].slot}": shop.addresses("web")[:1],
        "each": shop.addresses("each"),
        "nobody": {"error": "gaierror"},
    }
    assert expected == {name: shop.ask("a", APP, f"resolve {name}") for name in expected}


def test_an_answer_too_large_for_udp_comes_whole(shop):
    assert 60 == len(shop.ask("a", APP, "resolve many"))


def test_a_task_knows_no_names_of_networks_that_it_is_not_in(shop):
    assert {"error": "gaierror"} == shop.ask("b", WEB, "resolve db")


def test_musl_and_busybox_find_names_also_in_an_internal_network(shop, tmp_path):
    program = str(tmp_path / "look-up")
    compiler = ["musl-gcc", "-static", "-x", "c", "-o", program, "-"]
    subprocess.run(compiler, input=LOOK_UP, text=True, check=True)
    (db,) = shop.hosts.running("shop_db")
    shop.hosts.engines["b"].docker("cp", program, f"{db.id}:/look-up")
    assert shop.virtual("app", "back") == shop.execute("db", "/look-up", "app")
    assert shop.virtual("app", "back") in shop.execute("db", "/bin/nslookup", "app.")


@pytest.mark.parametrize(("name", "network"), [("web", "default"), ("db", "back")])
def test_packets_of_the_full_size_and_beyond_cross_hosts(shop, name, network):
    full = view(shop.hosts).networks[f"shop_{network}"].mtu - 28
    for size in (full, full + 1):
        said = shop.execute(
            "app", "/bin/ping", "-c1", f"-s{size}", shop.addresses(name, network)[0]
        )
        assert "1 packets received" in said


def test_a_virtual_address_spreads_connections_and_keeps_the_clients_address(shop):
    answers = [shop.ask("a", APP, "call web 80") for _ in range(40)]
    (app,) = shop.addresses("app")
    assert {("b", app), ("c", app)} == {(answer["node"], answer["client"]) for answer in answers}
    assert shop.addresses("app", "back") == [shop.ask("a", APP, "call db 80")["client"]]


def test_a_task_may_call_its_own_service_by_name_and_by_published_port(shop):
    assert {"b", "c"} == {shop.ask("b", WEB, "call web 80")["node"] for _ in range(40)}
    for host in "abc":
        assert "a" == shop.ask("a", APP, f"call {shop.rig.address(host)} {APP}")["node"]


# --- published ports ------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM], ids=["tcp", "udp"])
def test_every_node_answers_prefers_its_own_task_and_keeps_the_clients_address(shop, kind):
    def seen(host, port):
        with shop.connected(host, port, kind) as connection:
            answer = ask_over(connection)
        assert shop.rig.address(CLIENTS) == answer["client"]
        return answer["node"]

    nodes = {host: {seen(host, WEB) for _ in range(40)} for host in "abc"}
    assert {"a": {"b", "c"}, "b": {"b"}, "c": {"c"}} == nodes
    assert ["a"] * 3 == [seen(host, PLAIN) for host in "abc"]


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM], ids=["tcp", "udp"])
def test_a_client_over_ipv6_has_one_substitute_on_each_node(shop, kind):
    def seen(address, port):
        with socket.socket(socket.AF_INET6, kind) as connection:
            connection.settimeout(20)
            connection.connect((address, port))
            return ask_over(connection)["client"]

    shop.rig.add_ipv6(CLIENTS)
    for host in "ab":
        address = shop.rig.add_ipv6(host)
        (client,) = {seen(address, port) for port in (WEB, PLAIN)}
        assert ip_address(client) in ip_network(substitutes_of(shop.node(host).number))


def test_hosts_reach_published_ports_on_themselves_and_on_each_other(shop):
    addresses = ["127.0.0.1", "::1", *map(shop.rig.address, "abc")]
    for host in "ab":
        with shop.rig.entered(host):
            assert {"a"} == {
                ask(address, port)["node"] for address in addresses for port in (APP, PLAIN)
            }


def test_commands_say_who_gets_traffic(shop):
    address = shop.addresses("web")[0]
    assert address in shop.run("service", "inspect", "shop_web")
    assert "traffic" in shop.run("why", "shop_web")
    assert "gets traffic" in shop.run("events")
    assert "gets no traffic on b" in shop.run("simulate", "--kill", "b")
    assert "plain text" in shop.run("node", "ls")


# --- changes --------------------------------------------------------------------------------------


def test_a_rolling_update_loses_no_request_and_keeps_the_services_address(shop):
    before = shop.virtual("web")
    with shop.connected("a", WEB, socket.SOCK_DGRAM) as flow, shop.connected("c", APP) as held:
        ask_over(flow)
        with no_request_lost(shop) as seen:
            shop.run("service", "update", "shop_web", "--env-add", "VERSION=2")
        assert ("2", "a") == (ask_over(flow)["version"], ask_over(held)["node"])
    assert ({"1", "2"}, before) == (
        {answer["version"] for answer in seen.answers},
        shop.virtual("web"),
    )


def test_a_drain_and_a_scale_down_lose_no_request(shop):
    def hosts():
        return [container.host for container in shop.hosts.running("shop_web")]

    with no_request_lost(shop):
        shop.run("node", "drain", "c")
        eventually(lambda: ["b", "b"] == hosts())
        shop.run("node", "activate", "c")
        shop.run("service", "scale", "shop_web=1")
        eventually(lambda: ["b"] == hosts())
    shop.run("service", "scale", "shop_web=2")
    eventually(lambda: ["b", "c"] == hosts())


# --- failures -------------------------------------------------------------------------------------


def test_traffic_needs_neither_agent_nor_resolver_nor_engine(shop):
    shop.run("service", "restart", "shop_app")  # it gets the resolvers of the present nodes
    shop.await_answers(APP)
    before, resolver = shop.ours_in_kernel("a"), shop.netserver("a")
    with no_request_lost(shop):
        shop.hosts.kill_node("a")
        assert resolver == shop.netserver("a")
        assert [shop.virtual("web")] == shop.ask("a", APP, "resolve web")
        shop.hosts.engines["b"].kill()
        shop.hosts.engines["b"].start()
    os.kill(resolver, signal.SIGKILL)
    eventually(lambda: shop.netserver("a") is None)
    with no_request_lost(shop):
        assert [shop.virtual("web")] == shop.ask("a", APP, "resolve web")
        shop.hosts.start_node("a")
        eventually(lambda: shop.netserver("a") and are_ready(shop.hosts))
    assert before == shop.ours_in_kernel("a")


def test_what_a_firewall_or_network_manager_deletes_comes_back(shop):
    is_in_iptables = "DOCKER-USER" in shop.rig.run("b", "iptables", "-w", "-S")
    chain = "DOCKER-USER" if is_in_iptables else "FORWARD"
    damage = f"nft delete table ip meshswarm; iptables -w -F {chain}; ip link del mswire"
    shop.rig.run("b", "sh", "-ec", f"{damage}; ip rule del pref 901")
    shop.await_answers(APP)
    eventually(lambda: shop.rig.address(CLIENTS) == shop.ask("b", APP)["client"])
    eventually(lambda: shop.answers("a", WEB) and "b" == shop.ask("a", WEB)["node"])


def test_a_closed_port_is_named_and_avoided_and_held_connections_go_on_later(shop):
    rule = ("INPUT", "-p", "udp", "--dport", "4747", "-j", "DROP")
    with shop.connected("c", APP) as held:
        shop.rig.run("c", "iptables", "-w", "-I", *rule)
        try:
            held.sendall(b"who ")
            eventually(lambda: "from c on" in str(shop.node("a").description.wire.problems))
            assert {"b"} == {shop.ask("a", WEB)["node"] for _ in range(20)}
            listing = shop.dev.try_("node", "ls")
            assert "ufw allow 4747/udp" in " ".join((listing.stdout + listing.stderr).split())
        finally:
            shop.rig.run("c", "iptables", "-w", "-D", *rule)
        held.settimeout(120)
        assert "a" == ask_over(held, "0")["node"]
    eventually(lambda: not shop.node("a").description.wire.problems)


def test_a_lost_host_gets_no_traffic_and_connections_to_it_are_reset(shop):
    lost = next(task for task in shop.tasks("web") if task.node_id == shop.node("c").id)
    hold = f"hold {lost.addresses['shop_default']} 80"
    assert "c" == shop.ask("a", APP, hold)["node"]
    shop.rig.unplug("c")
    try:
        eventually(
            lambda: 2 == [container.host for container in shop.hosts.running("shop_web")].count("b")
        )
        ended = ("ConnectionResetError", "ConnectionAbortedError")  # by a packet, or by the kernel
        assert shop.ask("a", APP, hold)["error"] in ended
        requests = [shop.request("a", WEB), shop.request("a", APP, "call web 80")] * 20
        assert {"b"} == {request()["node"] for request in requests}
    finally:
        shop.rig.plug("c")


def test_a_removed_service_node_and_stack_leave_nothing_behind(stack):
    eventually(lambda: are_ready(stack.hosts))
    stack.run("service", "rm", "shop_each")
    eventually(lambda: {"error": "gaierror"} == stack.ask("a", APP, "resolve each"))
    stack.run("node", "rm", "c", "--force")
    eventually(lambda: not stack.ours_in_kernel("c"))
    stack.run("stack", "rm", "shop")
    eventually(lambda: not any(stack.ours_in_kernel(h) or stack.netserver(h) for h in "abc"))
    rows = view(stack.hosts)
    assert ({}, {}) == (dict(rows.networks), dict(rows.addresses))
