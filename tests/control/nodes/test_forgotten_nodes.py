"""Workers that stay away are forgotten, unless something needs them."""

from attrs import evolve

from meshswarm.control.nodes.states import forgettable
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.volume import HeldVolumes
from tests.support.builders import NOW_MS, node, service, task, view

DAY_MS = 86_400_000
DEAD = evolve(node("w1", state=NodeState.DOWN), role=NodeRole.WORKER, since_ms=NOW_MS - DAY_MS)


def names(state, after_ms=DAY_MS, now_ms=NOW_MS):
    return [node.name for node in forgettable(state, after_ms, now_ms)]


def test_a_worker_is_forgotten_once_it_was_down_for_long():
    assert ["w1"] == names(view([DEAD]))
    assert [] == names(view([DEAD]), now_ms=NOW_MS - 1)
    assert [] == names(view([DEAD]), after_ms=0), "0 means never"


def test_managers_and_nodes_that_answer_stay():
    manager, ready = evolve(DEAD, role=NodeRole.MANAGER), evolve(DEAD, state=NodeState.READY)
    assert [] == names(view([manager])) + names(view([ready]))


def test_a_node_stays_while_a_task_waits_for_it():
    web = service("web")
    assert [] == names(view([DEAD], [web], [task(web, 1, DEAD)]))


def test_a_node_stays_while_it_has_volumes_of_a_present_service():
    held = HeldVolumes(service="db", slot="1", node_id=DEAD.id, names=("data",))
    gone = evolve(view([DEAD]), held_volumes={held.key: held})
    assert ["w1"] == names(gone), "the service was removed"
    present = evolve(view([DEAD], [service("db")]), held_volumes={held.key: held})
    assert [] == names(present)
    moved = evolve(held, node_id=None, names=(), elsewhere={"data": DEAD.id})
    assert [] == names(evolve(present, held_volumes={held.key: moved}))
