"""Silent nodes are blamed on the firewall only if nothing else explains their silence."""

from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.agent.network import echoes
from meshswarm.agent.network.echoes import about_silence
from meshswarm.network.outlook import Outlook
from meshswarm.network.routes import routes_of
from meshswarm.store.persistent_map import Map
from tests.support.builders import node, view
from tests.support.outlooks import outlook


def complaints(networks, **announced):
    me, other = node("n1"), evolve(node("n2"), **announced)
    routes = routes_of(view([me, other]))
    numbered = routes.nodes.set(other.id, evolve(routes.nodes[other.id], number=2))
    outlook = Outlook(
        routes=evolve(routes, nodes=numbered, networks=Map(dict.fromkeys(networks))),
        me=evolve(routes.nodes[me.id], number=1),
        silent=frozenset({other.id}),
    )
    return list(about_silence(outlook))


@pytest.mark.parametrize(
    ("announced", "count"), [({}, 1), ({"restart_ms": 60_000}, 0), ({"is_shutting_down": True}, 0)]
)
def test_a_host_that_reboots_is_no_reason_to_open_a_port(announced, count):
    assert count == len(complaints(["shop_default"], **announced))


def test_a_node_that_needs_no_overlay_after_the_last_down_is_no_reason_either():
    assert [] == complaints([])


class Network:
    """A raw socket and its clock. Each ping gets a stranger's answer at once, and its own later."""

    def __init__(self, *trips_ms):
        self.trips_ms, self.now_s, self.packets, self.addresses = list(trips_ms), 0.0, [], set()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.packets.clear()

    def settimeout(self, limit_s):
        assert limit_s > 0

    def sendto(self, request, to):
        assert 0 == int.from_bytes(request) % 0xFFFF, "the checksum is wrong"
        self.addresses.add(to[0])
        header = b"\x45".ljust(21, b"\0")
        self.packets = [(0, header + bytes(7))]
        self.packets += [(self.trips_ms.pop(), header + request[1:])] if self.trips_ms else []

    def recv(self, _):
        if not self.packets:
            raise TimeoutError
        trip_ms, packet = self.packets.pop(0)
        self.now_s += trip_ms / 1_000
        return packet


@pytest.mark.parametrize("has_overlay", [False, True])
@pytest.mark.parametrize(("trips_ms", "expected"), [((9, 3, 40), {"n2": 3}), ((), {})])
def test_the_shortest_ping_is_the_round_trip(monkeypatch, has_overlay, trips_ms, expected):
    network = Network(*trips_ms)
    monkeypatch.setattr(echoes.socket, "socket", lambda *_: network)
    monkeypatch.setattr(echoes, "time", SimpleNamespace(monotonic=lambda: network.now_s))
    found = echoes.round_trips_ms(outlook(), {"n2", "no node"}, has_overlay)
    assert pytest.approx(expected) == found
    assert has_overlay != ({"192.0.2.2"} == network.addresses)
