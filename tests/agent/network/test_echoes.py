"""Silent nodes are blamed on the firewall only if nothing else explains their silence."""

import pytest
from attrs import evolve

from meshswarm.agent.network.echoes import about_silence
from meshswarm.network.outlook import Outlook
from meshswarm.network.routes import routes_of
from meshswarm.store.persistent_map import Map
from tests.support.builders import node, view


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
