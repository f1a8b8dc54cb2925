"""New connections find a task while the rules change, and after a target has fallen silent."""

import socket
import subprocess
from contextlib import closing
from select import select

import pytest

from meshswarm.agent.network.containers import Namespace
from meshswarm.agent.network.kernel import Kernel
from meshswarm.model.network import Protocol
from meshswarm.network.devices import WIRE
from meshswarm.network.ingress import Ingress
from meshswarm.network.rules import Balancing
from meshswarm.network.served import DNS_PORT, ENGINES_RESOLVER
from tests.support.dev import eventually
from tests.support.outlooks import outlook
from tests.support.patience import PATIENCE_S
from tools.rig.rig import raised

pytestmark = pytest.mark.chaos


@pytest.fixture
def rig():
    """A host between a client and a task. Nothing answers at 192.0.2.3."""
    with raised("client", "host", "task") as made:
        for name, device, net in (("client", WIRE, "198.51.100"), ("task", "inner", "192.0.2")):
            link = f"ip link add {device} up type veth peer name out netns {made.namespace(name)}"
            made.run("host", "sh", "-ec", f"{link}; ip address add {net}.1/24 dev {device}")
            way = f"ip address add {net}.2/24 dev out; ip route replace default via {net}.1"
            made.run(name, "sh", "-ec", f"ip link set out up; {way}")
        made.run("host", "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        with made.entered("task"), socket.create_server(("192.0.2.2", 80)):
            yield made


@pytest.fixture
def publish(rig, tmp_path):
    def lead_to(address):
        port = Ingress(service="web", port=80, protocol=Protocol.TCP, arriving=((address, 80),))
        with rig.entered("host"):
            kernel.publish(outlook(), [port])
        assert {} == kernel.problems

    with closing(Kernel("n1", tmp_path / "key")) as kernel:
        yield lead_to


def connect(rig, timeout_s):
    with rig.entered("client"):
        socket.create_connection(("198.51.100.1", 80), timeout_s, ("", 40_000)).close()


def test_a_source_port_does_not_stay_bound_to_a_target_that_never_answered(rig, publish):
    publish("192.0.2.3")
    with pytest.raises(TimeoutError):
        connect(rig, 0.2)
    publish("192.0.2.2")
    connect(rig, PATIENCE_S)


def test_a_connection_that_has_missed_the_translation_is_not_refused(rig, publish):
    publish("192.0.2.2")
    rig.run("host", "nft", "flush chain ip meshswarm inbound")
    with pytest.raises(TimeoutError):
        connect(rig, 0.2)


@pytest.fixture
def container(rig):
    """The client's namespace, as the node holds that of a container."""
    with rig.entered("client"):
        process = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
    with process, closing(Namespace(process.pid, "198.51.100.2", is_walled=True)) as namespace:
        yield namespace


def balance(container, address):
    container.load(Balancing(targets={"198.51.100.1": (address,)}), outlook())
    container.forget_attempts()


def test_a_container_forgets_an_attempt_that_its_client_has_given_up(rig, container):
    balance(container, "192.0.2.3")
    with pytest.raises(TimeoutError):
        connect(rig, 0.2)
    balance(container, "192.0.2.2")
    connect(rig, PATIENCE_S)


def test_a_containers_connection_that_has_missed_the_translation_is_not_refused(rig, container):
    balance(container, "192.0.2.2")
    rig.run("client", "nft", "flush chain ip meshswarm balance")
    with pytest.raises(TimeoutError):
        connect(rig, 0.2)


@pytest.mark.parametrize("has_outpost", [True, False])
def test_an_early_query_waits_for_the_outpost_but_not_for_ever(rig, container, has_outpost):
    chain = f"type nat hook output priority -100; udp dport 53 dnat to {ENGINES_RESOLVER}:999;"
    rig.run("client", "nft", f"table ip engine {{ chain names {{ {chain} }}; }}")
    with rig.entered("client"):
        client, engine, outpost = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(3))
    with client, engine, outpost:
        engine.bind((ENGINES_RESOLVER, 999))
        client.connect((ENGINES_RESOLVER, 53))
        container.delay_queries()
        client.send(b"early")
        if has_outpost:
            outpost.bind((ENGINES_RESOLVER, DNS_PORT))
            container.load(Balancing(targets={}))
        eventually(lambda: client.send(b"again") and select([engine, outpost], [], [], 0)[0])
        assert b"again" == (outpost if has_outpost else engine).recv(9, socket.MSG_DONTWAIT)
