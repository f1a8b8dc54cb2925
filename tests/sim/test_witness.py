"""Two servers and a witness survive what three servers do, and the witness never keeps the lead."""

import asyncio
import itertools
import random
from contextlib import contextmanager

import pytest
from attrs import evolve

from meshswarm.cluster import manager_node
from meshswarm.cluster.members import witness
from meshswarm.forecast.clock import Violation
from meshswarm.forecast.hosts import Shape
from meshswarm.raft import election
from meshswarm.store.commands import UpdateNode
from meshswarm.store.lookups.volume_groups import sorted_groups
from tests.support.seeds import sampled
from tools.sim.standby.run import run
from tools.sim.standby.witness import WITH_MIRRORS, WITH_STREAMS, WITNESS

pytestmark = pytest.mark.slow

NODES = ("m1", "m2", WITNESS)
LINKS = tuple(itertools.combinations(NODES, 2))

FAULTS = [
    *((kind, (node,)) for kind in ("power", "kill", "isolate") for node in NODES),
    *(("cut", link) for link in LINKS),
    *(("one way", path) for path in itertools.permutations(NODES, 2)),
]

BACK_MS, BACK_AFTER_CUT_MS = 15_000, 30_000
"""A primary that is cut off from the leader alone first has to find another manager."""


def until(world, holds, limit_ms=60_000):
    end_ms = world.clock.now_ms + limit_ms
    while not holds():
        if world.clock.now_ms >= end_ms:
            raise Violation(f"waited {limit_ms} ms in vain")
        world.clock.run_until(world.clock.now_ms + 20)


def leaders(world):
    return [manager.id for manager in world.managers() if manager.leads]


def process(world, name):
    return next(manager for manager in world.managers() if manager.id == name)


def has_server_as_leader(world, besides=()):
    """Return whether a server leads, and has committed an entry of its own term."""
    leading = (process(world, x).driver for x in leaders(world) if x not in (WITNESS, *besides))
    return any(manager.feed.view.term == manager.core.term for manager in leading)


@contextmanager
def protected_database(leader, seed=1):
    """Yield a world in which a database has a copy in sync, and this server leads."""
    world = WITH_STREAMS.world(random.Random(seed), Shape(managers=3, workers=0, clients=0))
    try:
        WITH_STREAMS.user(world)
        until(world, lambda: any(row.stream.sync for row in sorted_groups(world.ledger.view)))
        until(world, lambda: has_server_as_leader(world))
        present = process(world, leaders(world)[0])
        present.carry_out(lambda: present.driver.transfer_leadership(leader))
        world.clock.run_until(world.clock.now_ms + 3_000)
        assert [leader] == leaders(world)
        yield world
    finally:
        world.end()


def commits(world):
    """Return whether the database confirms a further write within a second."""
    before = sum(map(len, world.ledger.confirmed.values()))
    world.clock.run_until(world.clock.now_ms + 1_000)
    return sum(map(len, world.ledger.confirmed.values())) > before


@pytest.mark.parametrize("case", sampled([*itertools.product(FAULTS, NODES[:2])], in_ci=6), ids=str)
def test_after_each_kill_and_cut_a_server_leads_and_the_database_commits(case):
    (kind, nodes), leader = case
    with protected_database(leader) as world:
        if kind in ("power", "kill"):
            world.kill(nodes[0], power=kind == "power")
        elif kind == "isolate":
            world.network.cuts |= {x for x in itertools.permutations(NODES, 2) if nodes[0] in x}
        else:
            world.network.cuts |= {nodes, nodes[::-1]} if kind == "cut" else {nodes}
        world.clock.run_until(
            world.clock.now_ms + (BACK_MS if len(nodes) == 1 else BACK_AFTER_CUT_MS)
        )
        assert has_server_as_leader(world, besides=nodes if len(nodes) == 1 else ())
        if kind == "one way" and WITNESS not in nodes and nodes[1] == leader:
            # A manager that still hears the leader keeps its own agent, whose reports then get
            # nowhere. That needs no witness, and TCP would fail in both directions.
            world.network.cuts.clear()
            world.clock.run_until(world.clock.now_ms + BACK_MS)
        assert commits(world)


def lose_the_server_that_shares_an_entry_only_with_the_witness():
    with protected_database("m1") as world:
        world.network.cuts |= {("m1", "m2"), ("m2", "m1")}
        first, labels = process(world, "m1"), {"known": "to m1 and the witness"}
        command = UpdateNode(node_id="m2", labels=labels)
        proposal = first.loop.start_task(first.manager.proposals.propose(command))
        until(world, proposal.done)
        proposal.result()
        world.kill("m1", power=True)
        second = process(world, "m2").driver
        assert second.feed.view.nodes["m2"].labels == {}
        until(world, lambda: has_server_as_leader(world), 10_000)
        assert second.feed.view.nodes["m2"].labels == labels
        return world.reigns_ms


def test_a_witness_that_alone_has_the_newest_entry_wins_and_passes_it_on():
    assert 0 < max(lose_the_server_that_shares_an_entry_only_with_the_witness().values()) <= 500


def test_a_server_that_stops_hands_over_to_the_other_server_even_if_that_lags():
    with protected_database("m1") as world:
        first, before = process(world, "m1"), dict(world.reigns_ms)
        world.network.clogs["m1", "m2"] = world.clock.now_ms + 400
        command = UpdateNode(node_id="m2", labels={"late": "yes"})
        until(world, first.loop.start_task(first.manager.proposals.propose(command)).done)
        until(world, first.loop.start_task(first.manager.leave_leadership(2.0)).done)
        assert (["m2"], before) == (leaders(world), world.reigns_ms)


def never_campaigns(patch):
    right = election.may_campaign
    patch.setattr(election, "may_campaign", lambda state: state.id != WITNESS and right(state))


def keeps_the_lead(patch):
    patch.setattr(manager_node, "hand_over_at_once", lambda *_: asyncio.Event().wait())


def hands_over_to_a_silent_server(patch):
    right = witness.successors

    def successors(view, status, has_space):
        peers = tuple(evolve(peer, match=1, recent_active=True) for peer in status.peers)
        return right(view, evolve(status, peers=peers), lambda _: True)

    patch.setattr(witness, "successors", successors)


@pytest.mark.parametrize(
    ("mistake", "words"),
    [
        (never_campaigns, "in vain"),
        (keeps_the_lead, "the witness has led"),
        (hands_over_to_a_silent_server, "the witness has led"),
    ],
)
def test_a_mistake_in_the_handover_is_found(monkeypatch, mistake, words):
    mistake(monkeypatch)
    with pytest.raises(Violation, match=words):
        lose_the_server_that_shares_an_entry_only_with_the_witness()


@pytest.mark.parametrize("cast", [WITH_MIRRORS, WITH_STREAMS], ids=lambda cast: cast.name)
def test_random_faults_break_no_rule(cast):
    assert run(1, safety_ms=40_000, cast=cast).violation is None


def test_a_frozen_leader_without_a_successor_tells_nobody_that_all_is_well():
    assert None is run(147, safety_ms=40_000, cast=WITH_STREAMS).violation
