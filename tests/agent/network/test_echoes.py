"""Silent nodes are blamed on the firewall only if nothing else explains their silence."""

import pytest
from attrs import evolve

from meshswarm.agent.network.echoes import about_silence
from meshswarm.network.outlook import Outlook
from meshswarm.network.routes import routes_of
from tests.support.builders import node, view


@pytest.mark.parametrize(
    ("announced", "count"), [({}, 1), ({"restart_ms": 60_000}, 0), ({"is_shutting_down": True}, 0)]
)
def test_a_host_that_reboots_is_no_reason_to_open_a_port(
    announced: dict[str, int], count: int
) -> None:
    me, other = node("n1"), evolve(node("n2"), **announced)  # type: ignore[arg-type]  # real fields
    routes = routes_of(view([me, other]))
    numbered = routes.nodes.set(other.id, evolve(routes.nodes[other.id], number=2))
    outlook = Outlook(
        routes=evolve(routes, nodes=numbered),
        me=evolve(routes.nodes[me.id], number=1),
        silent=frozenset({other.id}),
    )
    assert count == len(list(about_silence(outlook)))
