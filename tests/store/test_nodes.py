"""Hosts that are gone for good."""

import pytest

from meshswarm.errors import Conflict, NotFound
from meshswarm.ids import Index, NodeId
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.task import TaskState
from meshswarm.store.topics.nodes import ForgetNode
from meshswarm.store.topics.volumes import HoldVolumes
from tests.support.builders import commit, node, service, task, view

FORGET = ForgetNode(node_id=NodeId("id-n4"))


def _with(state, role=NodeRole.WORKER, task_state=TaskState.LOST):
    web = service("web")
    gone = node("n4", state=state, role=role)
    return view(nodes=(node("n1"), gone), services=(web,), tasks=(task(web, 1, gone, task_state),))


def _with_volumes():
    """A dead node with the data of a task that waits for it."""
    held = HoldVolumes(
        service="web", slot="1", node_id=FORGET.node_id, names=("data",), placed_at=Index(1)
    )
    return commit(_with(NodeState.DOWN, task_state=TaskState.RUNNING), held).view


def test_a_task_without_data_keeps_no_dead_worker():
    applied = commit(_with(NodeState.DOWN, task_state=TaskState.RUNNING), FORGET)
    assert applied.outcome.effects == (("n4", "removed"),)
    assert not applied.view.tasks


def test_a_worker_that_is_down_is_forgotten_with_its_past_tasks():
    applied = commit(_with(NodeState.DOWN), FORGET)
    assert applied.outcome.effects == (("n4", "removed"),)
    assert [node.name for node in applied.view.nodes.values()] == ["n1"]
    assert not applied.view.tasks


@pytest.mark.parametrize(
    ("before", "error", "words"),
    [
        (_with(NodeState.READY), Conflict, "n4 is ready, not down"),
        (_with(NodeState.DOWN, NodeRole.MANAGER), Conflict, "n4 is a manager"),
        (_with_volumes(), Conflict, "n4 still has web.1"),
    ],
)
def test_a_node_that_may_come_back_is_kept(before, error, words):
    refusal = commit(before, FORGET).outcome.error
    assert (type(refusal), words in refusal.message) == (error, True)


def test_an_unknown_node_cannot_be_forgotten():
    refusal = commit(_with(NodeState.DOWN), ForgetNode(node_id=NodeId("x"))).outcome.error
    assert isinstance(refusal, NotFound)
