"""An external network has the settings that its own stack gives it."""

from attrs import evolve

from meshswarm.actions.checks.network_specs import fitted
from meshswarm.model.network import DEFAULT_POOL, Network, NetworkUse
from meshswarm.store.lookups.ports import open_ports
from meshswarm.store.view import View, build_view
from tests.support.builders import service_spec
from tests.support.outlooks import HTTP


def test_a_service_in_another_stacks_internal_network_publishes_no_port():
    back = Network(name="back", pool=DEFAULT_POOL, number=1, mtu=1390)
    db = service_spec("db", ports=(HTTP,), networks=(NetworkUse(name="back", external=True),))
    states = (build_view(View(), networks=[row]) for row in (back, evolve(back, internal=True)))
    assert [(HTTP,), ()] == [open_ports(fitted(state, db).task) for state in states]
