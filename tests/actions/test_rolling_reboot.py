"""`cluster reboot` stops at the first host that does not return."""

from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.actions.events import ignore
from meshswarm.actions.hosts import reboot
from meshswarm.actions.hosts.health import Health
from meshswarm.errors import WaitTimedOut
from meshswarm.model.member import Member, MemberRole
from meshswarm.store.view import View, build_view
from tests.support.builders import node


def test_no_further_host_goes_after_one_that_stays_away(monkeypatch):
    monkeypatch.setattr(reboot, "STEADY_S", 0.0)
    nodes, rebooted = [node(name) for name in "abc"], []
    members = [
        Member(id=x.id, name=x.name, role=MemberRole.WORKER, public_key=x.name.encode() * 40)
        for x in nodes
    ]
    hosts = [
        SimpleNamespace(
            name=f"root@{x.name}",
            node=x,
            shell=SimpleNamespace(run=lambda *_, x=x: rebooted.append(x.name)),
        )
        for x in members
    ]

    def ask(_):
        back = evolve(nodes[0], incarnation=nodes[0].incarnation + rebooted.count("a"))
        return Health(build_view(View(), nodes=[back, *nodes[1:]], members=members), [])

    with pytest.raises(WaitTimedOut, match="b does not work") as stop:
        reboot.reboot(hosts, ask, 0.0, ignore)
    assert (["a", "b"], True) == (rebooted, stop.value.hint.endswith("cluster reboot root@c"))
