"""An address that a task on another host gets next answers at once."""

import socket

import pytest

from meshswarm.agent.network.kernel import Links
from meshswarm.model.network import mac_of
from tests.support.dev import eventually
from tests.support.outlooks import NET, node, outlook, task
from tools.rig.rig import raised

pytestmark = pytest.mark.chaos

HOSTS = ("a", "b", "c")
ADDRESS = task(9, 1).addresses[NET]


def test_the_first_packet_reaches_an_address_that_has_moved(tmp_path):
    with raised(*HOSTS, "task") as rig:
        nodes = {host: node(at, address=rig.address(host)) for at, host in enumerate(HOSTS, 1)}
        links = {host: Links(node.id, tmp_path / "key") for host, node in nodes.items()}
        staying = [task(node.number, node.number) for node in nodes.values()]
        for host in HOSTS:
            rig.run(host, "ip", "link", "add", "msbr1", "up", "type", "bridge")
        rig.run("a", "ip", "address", "add", "10.208.16.4/20", "dev", "msbr1")
        for there in "bcab":
            for host, me in nodes.items():
                own_first = [me, *(node for node in nodes.values() if node is not me)]
                seen = outlook(*staying, task(9, nodes[there].number), nodes=own_first)
                with rig.entered(host):
                    links[host].keep(seen)
            _plug_in(rig, there)
            assert b"hello" == _delivered(rig)
            rig.run(there, "ip", "link", "del", "cable")


def _plug_in(rig, host):
    """Connect the namespace `task` with the host's bridge, as an engine does with a container."""
    inner = f"name own address {mac_of(ADDRESS)} netns {rig.namespace('task')}"
    rig.run(host, *f"ip link add cable up master msbr1 type veth peer {inner}".split())
    rig.run("task", "sh", "-ec", f"ip address add {ADDRESS}/20 dev own; ip link set own up")
    eventually(lambda: "forwarding" in rig.run(host, "bridge", "link", "show", "dev", "cable"))


def _delivered(rig):
    """Return what arrives of a single datagram from host `a`."""
    with rig.entered("task"), socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind((ADDRESS, 80))
        server.settimeout(20)
        with rig.entered("a"), socket.socket(type=socket.SOCK_DGRAM) as client:
            client.sendto(b"hello", (ADDRESS, 80))
        return server.recv(64)
