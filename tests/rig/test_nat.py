"""A host behind NAT and a host with a public address, without engines."""

from secrets import token_hex

import pytest
from attrs import evolve

from meshswarm.agent.network import programs
from meshswarm.agent.network.echoes import MISSES, Echoes, about_silence
from meshswarm.agent.network.kernel import Links
from meshswarm.network.devices import TUNNEL_PORT, VXLAN_PORT, tunnel_of
from tests.support.dev import eventually
from tests.support.outlooks import node, outlook
from tools.rig.rig import raised

pytestmark = pytest.mark.chaos

PRIVATE, GATEWAY = "192.168.7.2", "192.168.7.1"


@pytest.fixture
def rig():
    with raised("public", "router", "private") as made:
        router = f"""
            ip address add {GATEWAY}/24 dev eth0
            for one in all eth0; do echo 0 > /proc/sys/net/ipv4/conf/$one/send_redirects; done
            echo 1 > /proc/sys/net/ipv4/ip_forward
            iptables -w -t nat -A POSTROUTING -s {PRIVATE} -j MASQUERADE --random
        """
        private = f"""
            ip address flush dev eth0
            ip address add {PRIVATE}/24 dev eth0
            ip route add default via {GATEWAY}
        """
        made.run("router", "sh", "-ec", router)
        made.run("private", "sh", "-ec", private)
        yield made


def start(rig, host, me, other, key_file):
    """Make the first pass of a node that has just started."""
    with rig.entered(host):
        Links(me.id, key_file).keep(outlook(nodes=[me, other]))


def silent_for(rig, host, me, other):
    """Return the nodes that do not answer this node's pings over the overlay."""
    echoes = Echoes()
    with rig.entered(host):
        return [echoes.silent(outlook(nodes=[me, other])) for _ in range(MISSES)][-1]


def test_without_wireguard_the_advice_is_given_and_helps(rig, tmp_path):
    public, private = node(1, address=rig.address("public")), node(2, address=PRIVATE)
    start(rig, "public", public, private, tmp_path)
    start(rig, "private", private, public, tmp_path)
    silent = silent_for(rig, "public", public, private)
    (said,) = about_silence(outlook(nodes=[public, private], silent=silent))
    assert said.startswith(f"it gets no answer from n2 on UDP {VXLAN_PORT}")
    assert f"`firewall-cmd --permanent --add-port={VXLAN_PORT}/udp &&" in said
    assert said.endswith("Behind NAT, forward the port and set `network.address`")

    forward = f"PREROUTING -d {rig.address('router')} -p udp --dport {VXLAN_PORT}"
    rig.run("router", *f"iptables -w -t nat -A {forward} -j DNAT --to {PRIVATE}".split())
    private = node(2, address=rig.address("router"))
    start(rig, "public", public, private, tmp_path)
    start(rig, "private", private, public, tmp_path)
    eventually(lambda: not silent_for(rig, "public", public, private))


def test_wireguard_passes_nat_and_a_restart_keeps_the_way_back(rig, tmp_path):
    nodes = {}
    for number, (host, address) in enumerate(
        {"public": rig.address("public"), "private": PRIVATE}.items(), 1
    ):
        (tmp_path / host).write_text(key := programs.run("wg", "genkey"))
        public_key = programs.run("wg", "pubkey", text=key).strip()
        # All hosts share the folder with wireguard-go's sockets, so the names must be unique.
        nodes[host] = evolve(node(number, key=public_key, address=address), id=token_hex(4))
        rig.run(host, "sh", "-c", f"wireguard-go {tunnel_of(nodes[host].id)} > /dev/null 2>&1")
    public, private = nodes.values()

    def return_path():
        return rig.run("public", "wg", "show", tunnel_of(public.id), "endpoints").split()[1]

    try:
        start(rig, "public", public, private, tmp_path / "public")
        start(rig, "private", private, public, tmp_path / "private")
        eventually(lambda: not silent_for(rig, "public", public, private))
        learned = return_path()
        assert learned.startswith(f"{rig.address('router')}:")

        rig.unplug("private")  # or its next packet would hide a wrong address
        start(rig, "public", public, private, tmp_path / "public")
        assert learned == return_path()
        with rig.entered("public"):
            seen = outlook(nodes=[public, private], silent=[private.id])
            Links(public.id, tmp_path / "public").keep(seen)
        assert f"{PRIVATE}:{TUNNEL_PORT}" == return_path()
    finally:
        for host, member in nodes.items():  # the program then removes its socket
            rig.run(host, "ip", "link", "del", tunnel_of(member.id))
