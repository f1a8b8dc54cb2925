"""A published port beside the marks and routing rules of VPNs, with real packets.

The client calls `front`, which passes the connection over the wire to `back`. The device `vpn0`
leads from `front` to the client, as a tunnel would.
"""

import socket

import pytest

from meshswarm.agent.network import programs
from meshswarm.agent.network.kernel import Links
from meshswarm.model.network import DEFAULT_POOL, Protocol, node_address
from meshswarm.network import rules
from meshswarm.network.ingress import Ingress
from tests.support.outlooks import node, outlook
from tools.rig.rig import raised

pytestmark = pytest.mark.chaos

CLIENT, FRONT, TASK, PORT = "100.64.0.9", "100.64.0.1", "172.30.0.2", 8080

TAILSCALE_MARKS = """table ip mangle {
chain PREROUTING {
type filter hook prerouting priority mangle;
ct state established,related ct mark & 0xff0000 != 0 meta mark set ct mark & 0xff0000
}
chain OUTPUT {
type route hook output priority mangle;
ct state new meta mark & 0xff0000 != 0 ct mark set meta mark & 0xff0000
}
}
"""
TAILSCALE_RULES = """
ip rule add pref 5210 fwmark 0x80000/0xff0000 lookup main
ip rule add pref 5250 fwmark 0x80000/0xff0000 unreachable
ip rule add pref 5270 lookup 52
"""
WG_QUICK = """
ip route replace default dev vpn0 table 51820
ip rule add not fwmark 51820 table 51820
ip rule add table main suppress_prefixlength 0
echo 1 > /proc/sys/net/ipv4/conf/all/src_valid_mark
"""
"""The effect of `AllowedIPs = 0.0.0.0/0`. The kernel puts these rules before all present ones."""


class Hosts:
    """Two nodes, the client of `front`, and the task of `back`."""

    def __init__(self, rig):
        self.rig = rig
        self.nodes = {"front": node(1, address=rig.address("front"))}
        self.nodes["back"] = node(2, address=rig.address("back"))
        self._cable("vpn0", front=f"{FRONT}/32", client=f"{CLIENT}/24")
        self._cable("task0", back="172.30.0.1/24", task=f"{TASK}/24")
        self.shell("task", "ip route replace default via 172.30.0.1")
        for name in self.nodes:
            self.shell(name, "ip link add out0 type bridge; ip link set out0 up")
            self.shell(name, "ip route replace default dev out0")
            self.shell(name, "echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter")
        self.shell("back", "ip link add vpn0 type bridge; ip link set vpn0 up")

    def _cable(self, device, **addresses):
        one, other = addresses
        peer = f"peer name {device} netns {self.rig.namespace(other)}"
        self.shell(one, f"ip link add {device} type veth {peer}")
        for host, address in addresses.items():
            self.shell(host, f"ip address add {address} dev {device}; ip link set {device} up")

    def shell(self, host, script):
        return self.rig.run(host, "sh", "-ec", script)

    def make_pass(self):
        """Let both nodes write their devices and rules."""
        ends = {"front": node_address(DEFAULT_POOL, 2), "back": TASK}
        for name, me in self.nodes.items():
            seen = outlook(nodes=[me, *(node for node in self.nodes.values() if node != me)])
            targets = ((ends[name], PORT),)
            arriving = targets if name == "back" else ()
            port = Ingress(
                service="web", port=PORT, protocol=Protocol.TCP, targets=targets, arriving=arriving
            )
            with self.rig.entered(name):
                Links(me.id, self.rig.scratch / "key").keep(seen)
                programs.run("nft", "-f", "-", text=rules.host_rules(seen, [port]))

    def seen_client(self):
        """Connect through `front`, and return the address that the task sees."""
        with self.rig.entered("task"):
            task = socket.create_server((TASK, PORT))
        with task, self.rig.entered("client"), socket.create_connection((FRONT, PORT), 10):
            accepted, (address, _) = task.accept()
            accepted.close()
        return address


@pytest.fixture
def hosts():
    with raised("client", "front", "back", "task") as rig:
        yield Hosts(rig)


def test_answers_keep_their_mark_whenever_tailscale_loads_its_rules(hosts):
    hosts.shell("front", f"ip route add {CLIENT} dev vpn0")
    marks = ("back", "nft", f"add table ip mangle\ndelete table ip mangle\n{TAILSCALE_MARKS}")
    hosts.rig.run(*marks)
    hosts.make_pass()
    assert CLIENT == hosts.seen_client()
    hosts.rig.run(*marks)
    assert CLIENT == hosts.seen_client()


def test_answers_find_a_client_whose_route_is_in_the_table_of_a_vpn(hosts):
    hosts.shell("front", f"ip route add {CLIENT} dev vpn0 table 52{TAILSCALE_RULES}")
    hosts.shell("front", "ip rule add pref 900 iif mswire lookup main protocol kernel")  # of 0.5
    hosts.make_pass()
    assert CLIENT == hosts.seen_client()
    assert 1 == hosts.shell("front", "ip rule").count("mswire")


@pytest.mark.parametrize("is_later", [False, True])
def test_answers_do_not_follow_the_default_route_of_wg_quick(hosts, is_later):
    before = hosts.shell("back", "ip rule").splitlines()
    if is_later:
        hosts.make_pass()
    for name in hosts.nodes:
        hosts.shell(name, WG_QUICK)
    hosts.make_pass()
    assert CLIENT == hosts.seen_client()

    ruled = hosts.shell("back", "ip rule")
    hosts.make_pass()
    assert (ruled, len(before) + 4) == (hosts.shell("back", "ip rule"), len(ruled.splitlines()))
    with hosts.rig.entered("back"):
        Links("n2", hosts.rig.scratch / "key").remove()
    assert len(before) + 2 == len(hosts.shell("back", "ip rule").splitlines())
