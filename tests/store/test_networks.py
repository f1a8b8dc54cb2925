"""The store refuses commands that would give a number, subnet or address to two owners."""

import pytest
from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.ids import NodeId
from meshswarm.store.commands import Command, LoseTask, PutService
from meshswarm.store.topics.cluster import ForgetNetwork, NumberNode, PutNetwork
from tests.support.builders import commit
from tests.support.fake_cluster import running, then
from tests.support.wired import PLAIN, member, wired

VIEW = running(then(wired(PLAIN, PLAIN), PutService(spec=member("a", "x"))))
ROW = VIEW.networks["x"]
FREE = ROW.number % 2 + 1


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (NumberNode(node_id=NodeId("idn1"), number=2), Conflict),
        (NumberNode(node_id=NodeId("idn1"), number=255), Invalid),
        (NumberNode(node_id=NodeId("idn9"), number=9), NotFound),
        (PutNetwork(network=evolve(ROW, name="y")), Conflict),
        (PutNetwork(network=evolve(ROW, number=FREE)), Conflict),
        (PutNetwork(network=evolve(ROW, name="y", number=FREE, pool="10.8.0.0/16")), Conflict),
        (ForgetNetwork(name="x"), Conflict),
    ],
)
def test_a_refused_command_changes_nothing(command: Command, error: type) -> None:
    applied = commit(VIEW, command)
    assert isinstance(applied.outcome.error, error)
    assert not applied.changed


def test_a_lost_task_keeps_its_address_since_it_may_still_run() -> None:
    [task] = VIEW.tasks.values()
    view = then(VIEW, LoseTask(task_id=task.id, message=""))
    assert {task.addresses["x"]: task.id} == dict(view.addresses["x"])
