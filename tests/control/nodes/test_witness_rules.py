"""A witness gets no work, counts for the majority, and tells whose link is bad."""

import pytest
from attrs import evolve

from meshswarm.answers import Answer
from meshswarm.cli.cluster.summary import summary
from meshswarm.control.nodes.conditions import better_leaders, conditions_of
from meshswarm.control.nodes.events import LEADER
from meshswarm.model.node import NodeEvent, NodeRole, NodeState
from meshswarm.model.node_condition import ConditionKind, NodeCondition, Symptoms
from meshswarm.model.service import Mode
from meshswarm.reports.problems.managers import HAND_OVER_MS, of_witness
from tests.actions.hosts.test_whole_clusters import Cluster
from tests.control.nodes.test_conditions import loses, wired
from tests.forecast.test_verdicts import judged, with_db
from tests.support.builders import node, service_spec, view
from tests.support.standby_world import A, B, StandbyWorld

FIRST, SECOND = (evolve(node, role=NodeRole.MANAGER) for node in (A, B))
PLAIN = node("z", role=NodeRole.MANAGER)
WITNESS = evolve(PLAIN, description=evolve(PLAIN.description, runtimes=(), is_witness=True))


def verdicts_of(first, second, of_witness):
    servers = wired(first, second, Symptoms())[:2]
    found = conditions_of([*servers, evolve(WITNESS, symptoms=of_witness)])
    return ["".join("shared" if x.is_shared else x.kind.value for x in some) for some in found]


def test_the_witness_tells_which_of_two_servers_has_the_lossy_link():
    assert ["link", "", ""] == verdicts_of(loses(B), loses(A), loses(A))
    assert ["", "", ""] == verdicts_of(loses(B), loses(A), loses())
    assert ["", "", ""] == verdicts_of(loses(), loses(), loses(A, B))


def test_a_condition_of_both_servers_is_shared_although_the_witness_is_well():
    full = Symptoms(conditions=(NodeCondition(ConditionKind.DISK, "its disk is full"),))
    assert ["shared", "shared", ""] == verdicts_of(full, full, Symptoms())


def test_a_leader_with_a_bad_link_does_not_choose_the_witness():
    state = view([evolve(FIRST, state=NodeState.UNSTABLE), SECOND, WITNESS])
    assert [SECOND.id] == better_leaders(state, FIRST.id)


def test_a_global_service_has_no_slot_on_the_witness():
    world = StandbyWorld(FIRST, SECOND, WITNESS)
    world.deploy(service_spec("agent", mode=Mode.GLOBAL))
    assert [FIRST.id, SECOND.id] == sorted(task.node_id for task in world.view.tasks.values())
    lines = summary(world.view, (), world.now_ms)
    assert ["all is well", "3 of 3 nodes ready (z is a witness), 1 service"] == lines[:2]


@pytest.mark.parametrize(("more", "outcome"), [((), "fails"), ((WITNESS,), "survives")])
def test_two_servers_survive_only_with_the_witness(more, outcome):
    (verdict,) = judged(with_db(FIRST, SECOND, *more))
    assert outcome == verdict.outcome.value


def test_one_server_with_a_witness_is_still_one_server():
    (verdict,) = judged(with_db(FIRST, WITNESS))
    assert (("a",), "one_server") == (verdict.fatal_nodes, verdict.exceptions[0].code.value)


def test_a_witness_that_keeps_the_lead_is_a_problem():
    status = evolve(Cluster("z")._status("z"), id=WITNESS.id, leader_id=WITNESS.id)
    answers = [Answer(name="z", address="", status=status)]
    state = view([evolve(WITNESS, events=(NodeEvent(at_ms=0, event=LEADER),))])
    assert [] == [*of_witness(state, answers, HAND_OVER_MS)]
    assert ["witness_leads"] == [x.code.label for x in of_witness(state, answers, HAND_OVER_MS + 1)]
