"""Nodes that announce a restart, and tasks of dead nodes that nothing would replace."""

import pytest
from attrs import evolve

from meshswarm.ids import TaskId
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.resources import Resources
from meshswarm.model.service import (
    Comparison,
    Constraint,
    Mode,
    RestartCondition,
    RestartPolicy,
    Service,
)
from meshswarm.reports.why import why
from meshswarm.store.commands import (
    AssignTask,
    CreateTask,
    ForgetTask,
    LoseTask,
    SetDesired,
    SetNodeState,
)
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View
from tests.support.builders import NOW_MS, node, service, task, view
from tests.support.deciding import carried_out, decided, kinds, of_kind

N = [node(f"n{number}") for number in range(1, 7)]
STOPS = evolve(N[0], restart_ms=60_000)
DOWN = node("n1", state=NodeState.DOWN)
ON_N1 = Constraint(key="node.hostname", comparison=Comparison.EQUAL, value="host-n1")
SOON = "back soon; its tasks are replaced after 60 s of silence"


def _states(before: View, **silent: int) -> dict[str, tuple[NodeState, str]]:
    """The verdicts that a pass writes, by the nodes' names."""
    decision = decided(before, silent=silent)
    names = {node.id: node.name for node in before.nodes.values()}
    return {names[c.node_id]: (c.state, c.message) for c in of_kind(decision, SetNodeState)}


def _lost(before: View, silent_ms: int = 9_000) -> list[TaskId]:
    return [c.task_id for c in of_kind(decided(before, silent={"n1": silent_ms}), LoseTask)]


# --- announced restarts ---------------------------------------------------------------------------


def test_a_node_that_announced_a_restart_gets_no_new_task_and_keeps_what_it_has() -> None:
    web = service("web", replicas=2)
    before = view([STOPS, N[1]], [web], [task(web, 1, STOPS)])
    decision = decided(before)
    assert {"n1": (NodeState.SUSPECT, SOON)} == _states(before)
    [created] = of_kind(decision, CreateTask)
    assert N[1].id == created.node_id
    after = carried_out(before, decision)
    assert {} == _states(after, n1=59_999)
    assert [] == _lost(after, 59_999)


def test_a_node_that_does_not_return_in_time_is_down_and_its_tasks_are_replaced() -> None:
    web = service("web")
    before = view([STOPS, N[1]], [web], [task(web, 1, STOPS)])
    before = carried_out(before, decided(before))
    decision = decided(before, silent={"n1": 60_000})
    assert [SetNodeState, LoseTask, CreateTask] == kinds(decision)
    message = "nothing was heard from it for at least 60 s, since it announced a restart"
    assert {"n1": (NodeState.DOWN, message)} == _states(before, n1=60_000)


def test_the_leader_comes_back_when_the_announced_time_is_over() -> None:
    before = view([STOPS])
    before = carried_out(before, decided(before))
    assert NOW_MS + 50_000 == decided(before, silent={"n1": 10_000}).wake_at_ms


def test_most_nodes_that_restart_in_order_are_no_storm() -> None:
    restarting = [evolve(node, restart_ms=60_000) for node in N[:4]]
    silent = {f"n{number}": 5_000 for number in range(1, 6)}
    states = _states(view([*restarting, *N[4:]]), **silent)
    assert (NodeState.DOWN, "nothing was heard from it for at least 4 s") == states["n5"]
    assert {(NodeState.SUSPECT, SOON)} == {states[node.name] for node in restarting}


def test_what_fences_itself_is_replaced_only_after_the_restart_and_its_time() -> None:
    db = service("db", stop_after_s=20.0)
    down = evolve(DOWN, restart_ms=60_000)
    before = view([down, N[1]], [db], [task(db, 1, down)])
    assert ([], ["db-1"]) == (_lost(before, 94_299), _lost(before, 94_300))


# --- tasks that nothing would replace -------------------------------------------------------------


def test_a_task_that_fits_nowhere_else_is_not_given_up() -> None:
    db = service("db", constraints=(ON_N1,))
    before = view([DOWN, N[1]], [db], [task(db, 1, DOWN)])
    assert () == decided(before, silent={"n1": 900_000}).commands
    assert [SetNodeState] == kinds(decided(before))


def test_a_global_task_waits_for_its_node() -> None:
    agent = service("agent", mode=Mode.GLOBAL)
    before = view([DOWN, N[1]], [agent], [task(agent, 0, DOWN), task(agent, 0, N[1])])
    assert () == decided(before, silent={"n1": 900_000}).commands


def test_a_task_that_is_never_restarted_goes_on_if_its_node_returns() -> None:
    once = service("once", restart=RestartPolicy(condition=RestartCondition.NONE))
    before = view([DOWN, N[1]], [once], [task(once, 1, DOWN)])
    assert [] == _lost(before)


@pytest.mark.parametrize("availability", Availability)
def test_only_as_many_tasks_are_lost_as_find_capacity(availability: Availability) -> None:
    small = node("n1", cpus=4, state=NodeState.DOWN, availability=availability)
    free = node("n2", cpus=2)
    reserved = evolve(service("x").spec.task.reservations, nano_cpus=1_000_000_000)
    web = service("web", replicas=4, reservations=reserved)
    before = view([small, free], [web], [task(web, slot, small) for slot in range(1, 5)])
    decision = decided(before, silent={"n1": 9_000})
    lost, created = of_kind(decision, LoseTask), of_kind(decision, CreateTask)
    assert (2, [free.id] * 2) == (len(lost), [task.node_id for task in created])
    after = carried_out(before, decision)
    assert () == decided(after, silent={"n1": 9_000}).commands


def test_a_waiting_task_takes_the_capacity_and_the_drained_dead_node_keeps_its_tasks() -> None:
    gone, free = evolve(DOWN, availability=Availability.DRAIN), node("n2", cpus=1)
    web = service("web", replicas=4, reservations=Resources(nano_cpus=1_000_000_000))
    tasks = [task(web, 1, gone), task(web, 2, gone), task(web, 3, gone), task(web, 4)]
    before = view([gone, free], [web], tasks)
    decision = decided(before, silent={"n1": 9_000})
    assert (AssignTask(task_id=tasks[3].id, node_id=free.id),) == decision.commands
    assert () == decided(carried_out(before, decision), silent={"n1": 9_000}).commands


def test_a_successor_without_a_node_does_not_replace_a_task_on_a_dead_node() -> None:
    web = service("web", replicas=1)
    old, new = task(web, 1, DOWN), task(web, 1, id="new", created_at_ms=NOW_MS)
    before = view([DOWN], [web], [old, new])
    assert [] == _lost(before)
    decision = decided(_with_node(before, N[1]), silent={"n1": 9_000})
    assert [LoseTask, AssignTask] == kinds(decision)


def test_of_two_tasks_on_dead_nodes_neither_is_lost_if_no_node_is_left() -> None:
    also_down = node("n2", state=NodeState.DOWN)
    web = service("web", replicas=1)
    tasks = [task(web, 1, DOWN), task(web, 1, also_down, id="new", created_at_ms=NOW_MS)]
    before = view([DOWN, also_down], [web], tasks)
    assert [] == of_kind(decided(before, silent={"n1": 9_000, "n2": 9_000}), LoseTask)


def test_a_task_is_given_up_as_soon_as_another_node_takes_it() -> None:
    web = service("web")
    before = view([DOWN], [web], [task(web, 1, DOWN)])
    assert () == decided(before, silent={"n1": 9_000}).commands
    grown = _with_node(before, N[1])
    dirty = frozenset({(Table.NODES, str(N[1].id))})
    assert [LoseTask, CreateTask] == kinds(decided(grown, dirty=dirty, silent={"n1": 9_000}))


def test_an_update_does_not_wait_for_a_dead_node() -> None:
    db = service("db", constraints=(ON_N1,), revision=2)
    before = view([DOWN, N[1]], [db], [task(db, 1, DOWN, revision=1)])
    assert ["db-1"] == _lost(before)


def test_a_removed_service_leaves_nothing_on_a_dead_node() -> None:
    before = view([DOWN, N[1]], [], [task(service("db"), 1, DOWN)])
    assert ["db-1"] == _lost(before)


def test_a_task_that_is_no_longer_wanted_is_lost_at_once() -> None:
    db = service("db", constraints=(ON_N1,), replicas=0)
    before = view([DOWN, N[1]], [db], [task(db, 1, DOWN)])
    first = decided(before, silent={"n1": 9_000})
    assert ([SetDesired], NOW_MS) == (kinds(first), first.wake_at_ms)
    after = carried_out(before, first)
    second = decided(after, dirty=first.revisit, silent={"n1": 9_000})
    assert [LoseTask, ForgetTask] == kinds(second)


def test_a_higher_priority_makes_others_give_way_for_what_a_dead_node_had() -> None:
    reserved = evolve(service("x").spec.task.reservations, nano_cpus=4_000_000_000)
    first = service("first", priority=5, reservations=reserved)
    last = service("last", reservations=reserved)
    before = view([DOWN, N[1]], [first, last], [task(first, 1, DOWN), task(last, 1, N[1])])
    assert ["first-1"] == _lost(before)


def _with_node(before: View, more: Node) -> View:
    transaction = Transaction(before, before.index, before.term, before.clock_ms)
    transaction.put_node(more)
    return transaction.view


# --- what `why` says ------------------------------------------------------------------------------


def _why(before: View, of: Service) -> str:
    [slot] = why(before, of, NOW_MS).slots
    return slot.message


def test_why_tells_a_restart_and_what_keeps_a_task_on_a_dead_node() -> None:
    db = service("db", constraints=(ON_N1,))
    before = view([STOPS, N[1]], [db], [task(db, 1, STOPS)])
    assert f"its node is restarting, {SOON}" == _why(carried_out(before, decided(before)), db)
    down = evolve(DOWN, message="nothing was heard from it for at least 4 s")
    assert (
        "its node is down: nothing was heard from it for at least 4 s; "
        "it goes on there when the node "
        "returns, because no other node takes it: no suitable node: 1 of 2 is down; 1 lacks "
        "node.hostname==host-n1"
    ) == _why(view([down, N[1]], [db], [task(db, 1, down)]), db)


@pytest.mark.parametrize("wait", [{}, {"lost_after_s": 6.0}, {"stop_after_s": 20.0}])
def test_why_promises_no_successor_to_a_task_that_runs_once(wait) -> None:
    once = service("once", restart=RestartPolicy(condition=RestartCondition.NONE), **wait)
    [slot] = why(view([DOWN, N[1]], [once], [task(once, 1, DOWN)]), once, NOW_MS).slots
    assert slot.message.endswith("it is not replaced, because its restart condition is none")
    assert {} == slot.refusals


@pytest.mark.parametrize("wait", [{"lost_after_s": 6.0}, {"stop_after_s": 20.0}])
def test_why_tells_that_a_task_that_waits_for_its_node_has_no_other(wait) -> None:
    db = service("db", constraints=(ON_N1,), **wait)
    said = _why(view([DOWN, N[1]], [db], [task(db, 1, DOWN)]), db)
    assert ", but no other node takes it at present: no suitable node: " in said
