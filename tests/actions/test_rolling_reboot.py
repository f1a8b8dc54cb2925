"""`cluster reboot` takes one host at a time, and stops at the first that does not return."""

from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from attrs import evolve

from meshswarm.actions.events import ignore
from meshswarm.actions.hosts import reboot
from meshswarm.actions.hosts.health import ClusterHealth
from meshswarm.errors import Conflict, WaitTimedOut
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import Availability
from meshswarm.store.view import View, build_view
from tests.support.builders import node
from tests.support.model_world import ModelWorld


@pytest.mark.parametrize(
    ("blocker", "reason", "gone", "left"),
    [
        ("", "b does not work", ["a", "b"], "root@c"),
        ("APT\n", "APT blocks the reboot of root@b", ["a"], "root@b root@c"),
    ],
)
def test_no_further_host_goes_after_one_that_stays_away_or_installs(
    monkeypatch, blocker, reason, gone, left
):
    monkeypatch.setattr(reboot, "STEADY_S", 0.0)
    nodes, rebooted = [node(name) for name in "abc"], []

    def run(name, script, _):
        if script == reboot._REBOOT:
            rebooted.append(name)
        return blocker if name == "b" else ""

    members = [
        Member(id=x.id, name=x.name, role=MemberRole.WORKER, public_key=x.name.encode() * 40)
        for x in nodes
    ]
    hosts = [
        SimpleNamespace(
            name=f"root@{x.name}",
            node=x,
            shell=SimpleNamespace(run=partial(run, x.name)),
        )
        for x in members
    ]

    def ask(work):
        if work is not reboot.whole_health:
            return ""
        back = evolve(nodes[0], incarnation=nodes[0].incarnation + rebooted.count("a"))
        return ClusterHealth(build_view(View(), nodes=[back, *nodes[1:]], members=members), [])

    with pytest.raises(WaitTimedOut, match=reason) as stop:
        reboot.reboot(hosts, ask, 0.0, ignore)
    assert (gone, True) == (rebooted, stop.value.hint.endswith(f"cluster reboot {left}"))


async def test_a_second_command_waits_until_the_first_ones_claim_ends(monkeypatch):
    world = ModelWorld(a := node("a", labels={"zone": "1"}), b := node("b"))
    client = AsyncMock()
    client.read.side_effect, client.propose.side_effect = lambda *_: world.view, world.propose

    assert ["", "b"] == [await reboot._claim(client, node.id) for node in (b, a)]
    assert {"zone": "1"} == world.view.nodes[a.id].labels
    later_ms = reboot.now_ms() + reboot.CLAIM_MS
    monkeypatch.setattr(reboot, "now_ms", lambda: later_ms)
    assert ("", {}) == (await reboot._claim(client, a.id), world.view.nodes[b.id].labels)


def test_a_paused_node_is_refused_before_any_host_goes():
    paused = node("a", availability=Availability.PAUSE)
    member = Member(id=paused.id, name="a", role=MemberRole.WORKER, public_key=b"a" * 40)
    facts = SimpleNamespace(node=member, unit="meshswarm", boot_id="", hostname="a")
    host = SimpleNamespace(name="root@a", node=member, facts=facts)
    health = ClusterHealth(build_view(View(), nodes=[paused], members=[member]), [])

    with pytest.raises(Conflict) as refusal:
        reboot.plan_reboot([host], health, if_needed=False)
    assert "meshswarm node activate a" in f"{refusal.value.message}{refusal.value.details}"
