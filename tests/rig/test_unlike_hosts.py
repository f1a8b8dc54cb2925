"""Hosts that differ take part as far as they can, and say what they cannot do.

`a` and `b` have WireGuard, from its implementation in user space. `b` also has rules of the legacy
iptables, and `c` has a route into the cluster's pool. `a` has the manual's lines for ufw, and `b`
those for nftables. The engines set `ndots`, and newer ones add an option to each new network.
"""

import os
import socket
import subprocess
import sys

import pytest

from meshswarm.agent.fence.processes import Finder
from meshswarm.agent.network.containers import peers_of
from meshswarm.model.entry import ENTRY
from meshswarm.model.network import mac_of
from meshswarm.network.devices import tunnel_of
from tests.rig.test_services import are_ready
from tests.support.dev import eventually
from tests.support.firewalls import close_with_nftables, close_with_ufw
from tests.support.http_entry import TRAEFIK, get, put_traefik
from tests.support.shop_hosts import PATIENT, Shop
from tools.rig.answerer import ask, ask_over
from tools.rig.engine import SUITE_VARIABLE
from tools.rig.fleet import CLIENTS, fleet
from tools.rig.traffic import service

pytestmark = pytest.mark.engines

WEB, APP, APART, TAKEN = 8080, 8081, 8082, 8083

BINDING = {"com.docker.network.bridge.host_binding_ipv4": "0.0.0.0"}
DAEMON = {"dns-opts": ["ndots:2"]}
if os.environ.get(SUITE_VARIABLE):  # engines before 24 refuse this setting
    DAEMON |= {"default-network-opts": {"bridge": BINDING}}

NAME_SERVER = """
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 53))
import dns.message, dns.rrset
while True:
    data, client = server.recvfrom(512)
    answer = dns.message.make_response(dns.message.from_wire(data), recursion_available=True)
    if (question := answer.question[0]).rdtype == 1:
        answer.answer.append(dns.rrset.from_text(question.name, 0, "IN", "A", "10.99.0.200"))
    server.sendto(answer.to_wire(), client)
"""


@pytest.fixture(scope="module")
def shop():
    with fleet("a", "b", "c", environment=PATIENT, daemon=DAEMON) as hosts:
        shop, rig = Shop(hosts), hosts.rig
        close_with_ufw(rig, "a")
        rig.run("a", *f"iptables -w -I INPUT -p tcp --dport {TAKEN} -j ACCEPT".split())
        close_with_nftables(rig, "b")
        eventually(lambda: are_ready(hosts))
        tunnels = {host: tunnel_of(shop.node(host).id) for host in "ab"}
        for host, name in tunnels.items():
            rig.run(host, "sh", "-c", f"wireguard-go {name} > /dev/null 2>&1")
        rig.run("b", "iptables-legacy", "-w", "-P", "FORWARD", "DROP")
        rig.run("b", "sh", "-c", "iptables-legacy -w -A FORWARD -i msbr+ -j ACCEPT")
        rig.run("c", "ip", "route", "add", "10.210.0.0/24", "dev", "eth0")
        rig.spawn(CLIENTS, [sys.executable, "-c", NAME_SERVER], subprocess.DEVNULL)
        for host in "abc":
            hosts.kill_node(host)
            hosts.start_node(host)
        eventually(lambda: are_ready(hosts) and not shop.node("c").is_wired)
        eventually(lambda: all(shop.node(host).description.wire.public_key for host in "ab"))
        with rig.entered("a"):
            shop.other_program = socket.create_server(("", TAKEN))
        services = {
            "web": service(on="== b", ports=[f"{WEB}:80", f"{TAKEN}:80"], networks=["safe"]),
            "app": service(on="== a", ports=[f"{APP}:80"], networks=["safe"]),
            "apart": service(on="== c", ports=[f"{APART}:80"]),
        }
        services["app"]["dns"] = [rig.address(CLIENTS)]
        services["twice"] = service(on="== b", networks=["default", "safe"])
        services["twice"]["dns_opt"] = ["ndots:1", "timeout:3"]
        services["beside"] = service(on="== c")
        with shop.other_program:
            shop.said = shop.deploy(services, networks={"safe": {"driver_opts": {"encrypted": ""}}})
            shop.await_answers(WEB, APP, APART)
            yield shop
        for host, name in tunnels.items():
            rig.run(host, "ip", "link", "del", name)  # the program then removes its socket


def test_traffic_between_hosts_with_wireguard_is_never_plain(shop):
    for host in "ab":
        shop.rig.run(host, "sh", "-c", "iptables -w -I INPUT -i eth0 -p udp --dport 4747 -j DROP")
    assert shop.addresses("app", "safe") == [shop.ask("a", APP, "call web 80")["client"]]
    assert {shop.rig.address(CLIENTS)} == {shop.ask(host, WEB)["client"] for host in "ab"}


def test_a_container_has_the_hardware_address_that_other_hosts_know_in_each_network(shop):
    links = shop.execute("twice", "/bin/sh", "-c", "cat /sys/class/net/eth*/address").split()
    (task,) = shop.tasks("twice")
    assert 2 == len(links)
    assert set(map(mac_of, task.addresses.values())) == set(links)


def test_short_names_resolve_whatever_ndots_the_host_or_the_file_has(shop):
    assert [shop.virtual("web", "safe")] == shop.ask("a", APP, "resolve web")
    assert "1 packets received" in shop.execute("twice", "/bin/ping", "-c1", "shop-app-1")
    assert "timeout:3" in shop.execute("twice", "/bin/cat", "/etc/resolv.conf")
    assert "shop_twice: `ndots` in `dns_opt` has no effect" in " ".join(shop.said.split())


def test_tasks_share_a_network_to_which_the_engine_has_added_options(shop):
    for host, name in (("b", "shop_safe"), ("c", "shop_default")):
        listed = shop.hosts.engines[host].docker("network", "ls", "--format={{.Name}}")
        assert [name] == [word for word in listed.split() if word.startswith(name)]
    assert "c" == shop.ask("c", APART, "call beside 80")["node"]


def test_a_host_outside_the_overlay_says_why_and_still_has_all_ports(shop):
    assert "overlaps its route to 10.210.0.0/24 on eth0" in " ".join(shop.said.split())
    for host in "abc":
        assert ["b", "c"] == [shop.ask(host, port)["node"] for port in (WEB, APART)]
    shop.rig.add_ipv6(CLIENTS)
    assert "c" == ask(shop.rig.add_ipv6("a"), APART)["node"]
    assert [] == shop.ours_in_kernel("c")


@pytest.mark.traefik
def test_the_entry_on_a_host_outside_the_overlay_sees_its_clients_addresses(shop):
    engine, rig = shop.hosts.engines["c"], shop.rig
    put_traefik(shop.hosts.folder, engine.url)
    options = (f"--image={TRAEFIK}", "--constraint=node.hostname==c", "--argument=--accesslog=true")
    shop.run("entry", "enable", *options)
    (entry,) = shop.hosts.running(ENTRY)
    for address in (rig.address, rig.add_ipv6):
        client, node = address(CLIENTS), address("c")
        eventually(lambda node=node: 404 == get((node, 80), "shop.test").status)
        eventually(lambda client=client: f"{client} - - " in engine.docker("logs", entry.id))


def test_other_names_go_to_the_name_server_of_the_task(shop):
    assert ["10.99.0.200"] == shop.ask("a", APP, "resolve shop.example.org")


def test_a_port_stays_with_the_program_that_has_it_until_that_ends(shop):
    problem = f"port {TAKEN}/tcp for shop_web"
    eventually(lambda: problem in str(shop.node("a").description.wire.problems))
    shop.other_program.settimeout(20)
    with shop.connected("a", TAKEN) as client, shop.other_program.accept()[0] as accepted:
        assert client.getsockname() == accepted.getpeername()
    shop.other_program.close()
    eventually(lambda: shop.answers("a", TAKEN) and not shop.node("a").description.wire.problems)


def test_idle_connections_through_wireguard_are_reset_when_their_task_is_lost(shop):
    # A task is given up only if another node can take it.
    shop.run("node", "pause", "a")
    shop.run("service", "update", "shop_web", "--constraint-rm", "node.hostname == b")
    shop.run("node", "activate", "a")
    shop.await_answers(WEB)
    (app,) = shop.hosts.running("shop_app")
    pid, web = Finder().find([app.id], 0)[app.id][0].pid, shop.virtual("web", "safe")
    assert "b" == shop.ask("a", APP, "hold web 80")["node"]
    assert web in peers_of(pid)
    with shop.rig.entered("a"):
        on_host = shop.connected("a", WEB)
    with on_host, shop.connected("a", WEB) as outside:
        assert ["b", "b"] == [ask_over(sock)["node"] for sock in (on_host, outside)]
        shop.rig.unplug("b")
        try:
            eventually(lambda: web not in peers_of(pid))
            for sock in (on_host, outside):
                with pytest.raises(ConnectionError):
                    sock.recv(1)
        finally:
            shop.rig.plug("b")
    eventually(lambda: are_ready(shop.hosts))
    shop.run("service", "rollback", "shop_web")
    shop.await_answers(WEB)
