"""Recorded events of nodes and leaders."""

from attrs import evolve

from meshswarm.control.nodes.events import leads, node_events
from meshswarm.ids import Term
from meshswarm.model.node import MAX_EVENTS, Node, NodeEvent, NodeState
from meshswarm.store.commands import Batch, SetNodeState
from tests.support.builders import NOW_MS, commit, node, view

N1 = node("n1")
BACK = NodeEvent(at_ms=1, event="restarting")


def _noted(before: Node, state: NodeState, message: str = "") -> list[str]:
    """The events that a verdict on the node sets off."""
    verdict = SetNodeState(node_id=before.id, state=state, message=message)
    return [command.event for command in node_events(view([before]), [verdict])]


def test_a_node_that_goes_down_restarts_or_returns_is_noted_and_short_silence_is_not() -> None:
    suspect, down = evolve(N1, state=NodeState.SUSPECT), evolve(N1, state=NodeState.DOWN)
    assert ["down"] == _noted(suspect, NodeState.DOWN)
    assert ["ready"] == _noted(down, NodeState.READY)
    assert ["unstable"] == _noted(down, NodeState.UNSTABLE)
    assert ["restarting"] == _noted(evolve(N1, restart_ms=60_000), NodeState.SUSPECT)
    assert ["ready"] == _noted(evolve(suspect, events=(BACK,)), NodeState.READY)
    assert [] == _noted(N1, NodeState.SUSPECT) + _noted(suspect, NodeState.READY)
    assert [] == _noted(down, NodeState.DOWN, "still")


def test_the_store_keeps_the_last_events_of_each_node() -> None:
    before = view([N1])
    for term in range(MAX_EVENTS + 2):
        command = Batch(commands=(leads(N1.id, Term(term)),))
        before = commit(before, command, at_ms=NOW_MS + term).view
    events = before.nodes[N1.id].events
    assert MAX_EVENTS == len(events)
    last = NodeEvent(at_ms=NOW_MS + 21, event="leader", message="it has led since term 21")
    assert (last, NOW_MS + 2) == (events[-1], events[0].at_ms)
