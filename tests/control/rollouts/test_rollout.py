"""A new revision comes to one slot at a time, and stays there if it does not hold."""

import pytest

from meshswarm.control.rollouts.turns import SETTLE_MS
from meshswarm.model.network import Port
from meshswarm.model.node import NodeState
from meshswarm.model.resources import Resources
from meshswarm.model.rollout import RolloutPhase, UpdateOrder, UpdatePolicy
from meshswarm.model.service import Comparison, Constraint, Mode, Revision, Service
from meshswarm.model.task import DesiredState, Health, Reason, Task, TaskState
from meshswarm.store.commands import CreateTask, PutService, ScaleService, SetDesired
from meshswarm.store.view import Table
from tests.support.builders import NOW_MS, node, service, service_spec, task, task_spec, view
from tests.support.deciding import carried_out, decided, of_kind
from tests.support.model_world import ModelWorld
from tests.support.shop import Shop

N1, N2, N3 = node("n1"), node("n2"), node("n3")
WEB = service("web", replicas=3, revision=2)
OLD = [task(WEB, slot, N1, revision=1) for slot in (1, 2, 3)]


def _renewed(*tasks: Task, of: Service = WEB, now_ms: int = NOW_MS) -> list[int]:
    """The slots that get the current revision in a pass over these tasks."""
    decision = decided(view([N1, N2], [of], tasks), now_ms=now_ms)
    return [c.slot for c in of_kind(decision, CreateTask) if c.revision == of.revision]


def test_the_first_slot_is_stopped_and_its_next_task_waits_for_that() -> None:
    decision = decided(view([N1, N2], [WEB], OLD))
    assert of_kind(decision, SetDesired) == [
        SetDesired(task_id=OLD[0].id, desired=DesiredState.SHUTDOWN)
    ]
    [created] = of_kind(decision, CreateTask)
    assert (created.slot, created.revision, created.desired) == (1, 2, DesiredState.READY)
    assert created.reason is Reason.WAITS_FOR_PREDECESSOR
    assert created.node_id is not None
    assert decided(carried_out(view([N1, N2], [WEB], OLD), decision)).commands == ()


def test_the_next_slot_follows_when_the_first_one_is_well_for_a_while() -> None:
    def new(created_at_ms: int, **fields: object) -> Task:
        return task(WEB, 1, N2, id="new", created_at_ms=created_at_ms, **fields)  # type: ignore[arg-type]

    assert _renewed(new(NOW_MS, state=TaskState.STARTING), *OLD[1:]) == []
    assert _renewed(new(NOW_MS), *OLD[1:]) == []
    assert _renewed(new(NOW_MS - SETTLE_MS), *OLD[1:]) == [2]
    assert _renewed(new(NOW_MS, health=Health.STARTING), *OLD[1:]) == []
    assert _renewed(new(NOW_MS, health=Health.HEALTHY), *OLD[1:]) == [2]
    assert _renewed(new(1, health=Health.UNHEALTHY), *OLD[1:]) == []


def test_time_alone_wakes_a_rollout() -> None:
    new = task(WEB, 1, N2, id="new", created_at_ms=NOW_MS - 500)
    before = view([N1, N2], [WEB], [new, *OLD[1:]])
    decision = decided(before, dirty=frozenset({(Table.TASKS, "new")}))
    assert decision.commands == ()
    assert decision.wake_at_ms == NOW_MS - 500 + SETTLE_MS
    assert decision.revisit == {(Table.SERVICES, WEB.id)}
    later = decided(before, dirty=decision.revisit, now_ms=decision.wake_at_ms)
    assert [c.slot for c in of_kind(later, CreateTask)] == [2]


def test_each_failure_doubles_the_time_to_prove_itself() -> None:
    for attempt, needed in ((1, 2 * SETTLE_MS), (3, 8 * SETTLE_MS)):
        late = task(WEB, 1, N2, id="n", attempt=attempt, created_at_ms=NOW_MS - needed + 1)
        assert _renewed(late, *OLD[1:]) == []
        assert _renewed(late, *OLD[1:], now_ms=NOW_MS + 1) == [2]


def test_a_task_is_not_believed_to_have_begun_before_it_was_made_or_after_now() -> None:
    ahead = task(WEB, 1, N2, id="n", created_at_ms=NOW_MS - SETTLE_MS, ran_ms=9_000_000)
    assert _renewed(ahead, *OLD[1:]) == [2]
    behind = task(WEB, 1, N2, id="n", created_at_ms=NOW_MS, ran_ms=-9_000_000)
    assert _renewed(behind, *OLD[1:]) == []


def test_a_revision_that_keeps_failing_leaves_the_other_slots_alone() -> None:
    world = ModelWorld(N1, N2, N3)
    world.propose(PutService(spec=service_spec("web", replicas=3)))
    world.settle()
    world.propose(PutService(spec=service_spec("web", replicas=3, command=("false",))))
    for _ in range(60):
        world.control()
        for each_task in world.movable():
            world.step(each_task)
        for each_task in world.view.tasks.values():
            if each_task.revision == 2 and each_task.status.state is TaskState.RUNNING:
                world.now_ms += 1_500
                world.report(each_task, TaskState.FAILED)
        world.now_ms += 500
    [web] = world.view.sorted_services()
    old = [task for task in world.view.tasks_of(web.id) if task.is_healthy and task.revision == 1]
    assert [task.slot for task in old] == [2, 3]
    world.propose(PutService(spec=service_spec("web", replicas=3, command=("true",))))
    world.settle()
    [web] = world.view.sorted_services()
    assert len(world.healthy(web)) == 3


def test_a_broken_slot_is_renewed_first() -> None:
    tasks = [OLD[0], task(WEB, 2, N1, TaskState.PREPARING, revision=1), OLD[2]]
    assert _renewed(*tasks) == [2]
    dead = task(WEB, 3, N1, TaskState.FAILED, revision=1)
    assert _renewed(OLD[0], tasks[1], dead) == [3]


def test_a_task_that_ends_during_a_rollout_comes_back_as_it_was() -> None:
    new = task(WEB, 1, N2, TaskState.STARTING, id="new")
    dead = task(WEB, 2, N1, TaskState.FAILED, revision=1)
    decision = decided(view([N1, N2], [WEB], [new, dead, OLD[2]]))
    [created] = of_kind(decision, CreateTask)
    assert (created.slot, created.revision, created.attempt) == (2, 1, 1)


def test_scaling_rolls_nothing() -> None:
    world = ModelWorld(N1, N2)
    world.propose(PutService(spec=service_spec("web", replicas=1)))
    world.settle()
    [first] = world.view.tasks.values()
    [web] = world.view.sorted_services()
    world.propose(ScaleService(service_id=web.id, replicas=3))
    world.settle()
    assert world.view.tasks[first.id] == first
    assert len(world.view.tasks) == 3


def test_a_healthy_task_is_not_stopped_for_one_that_no_node_could_take() -> None:
    ssd = Constraint(key="node.labels.disk", comparison=Comparison.EQUAL, value="ssd")
    picky = service("web", replicas=3, revision=2, constraints=(ssd,))
    assert _renewed(*OLD, of=picky) == []
    broken = task(picky, 2, N1, TaskState.FAILED, revision=1)
    assert _renewed(OLD[0], broken, OLD[2], of=picky) == [2]


def test_what_waits_for_a_node_does_not_hold_up_the_others() -> None:
    ports = (Port(target=80, published=80),)
    web = service("web", replicas=3, revision=2, ports=ports)
    before = view(
        [N1, N2], [web], [task(web, 1, N1, revision=1), task(web, 2, N2, revision=1), task(web, 3)]
    )
    assert [c.slot for c in of_kind(decided(before), CreateTask)] == [1]


def test_the_next_task_may_take_its_predecessors_port() -> None:
    ports = (Port(target=80, published=80),)
    web = service("web", revision=2, ports=ports)
    [created] = of_kind(decided(view([N1], [web], [task(web, 1, N1, revision=1)])), CreateTask)
    assert created.node_id == N1.id


def test_a_global_rollout_passes_dead_nodes_by() -> None:
    agent = service("agent", mode=Mode.GLOBAL, revision=2)
    down = node("n1", state=NodeState.DOWN)
    tasks = [
        task(agent, 0, down, TaskState.LOST, revision=2),
        task(agent, 0, N2, revision=1),
        task(agent, 0, N3, revision=1),
    ]
    decision = decided(view([down, N2, N3], [agent], tasks), silent={"n1": 9_000})
    assert [c.node_id for c in of_kind(decision, CreateTask)] == [N2.id]
    old = [task(agent, 0, down, TaskState.LOST, revision=1), *tasks[1:]]
    decision = decided(view([down, N2, N3], [agent], old), silent={"n1": 9_000})
    assert [c.node_id for c in of_kind(decision, CreateTask)] == [N2.id]


@pytest.mark.parametrize("order", UpdateOrder)
def test_an_old_task_that_works_stays_if_another_slot_takes_the_last_place(
    order: UpdateOrder,
) -> None:
    cpus = 4 if order is UpdateOrder.START_FIRST else 3
    only = node("n1", cpus=cpus)
    policy = UpdatePolicy(parallelism=2, order=order)
    web = service("web", replicas=2, revision=2, update=policy, reservations=_cpus(2))
    small = task_spec(reservations=_cpus(1))
    old = Revision(service_id=web.id, number=1, task=small, created_at_ms=NOW_MS)
    tasks = [task(web, slot, only, revision=1) for slot in (1, 2)]
    before = view([only], [web], tasks, revisions=[old])
    decision = decided(before)
    assert [(1, only.id)] == [(c.slot, c.node_id) for c in of_kind(decision, CreateTask)]
    assert {tasks[0].id} >= {c.task_id for c in of_kind(decision, SetDesired)}
    assert () == decided(carried_out(before, decision)).commands


def _cpus(number: int) -> Resources:
    return Resources(nano_cpus=number * 1_000_000_000)


def _beside_stopping(relieved, cpus=100, **policy):
    """Return the slots that are renewed while the old tasks of the first slots still stop."""
    only = node("n1", cpus=cpus)
    update = UpdatePolicy(order=UpdateOrder.START_FIRST, **policy)
    web = service("web", replicas=4, revision=2, update=update, reservations=_cpus(1))
    tasks = [task(web, slot, only, revision=1) for slot in range(relieved + 1, 5)]
    for slot in range(1, relieved + 1):
        old = task(web, slot, only, revision=1, desired=DesiredState.SHUTDOWN)
        new = task(web, slot, only, id=f"new{slot}", created_at_ms=NOW_MS, health=Health.HEALTHY)
        tasks += [old, new]
    return [c.slot for c in of_kind(decided(view([only], [web], tasks)), CreateTask)]


def test_the_next_slot_starts_while_one_old_task_still_stops():
    assert [2] == _beside_stopping(1)
    assert [] == _beside_stopping(2)
    assert [3, 4] == _beside_stopping(2, parallelism=2)


def test_the_next_slot_waits_for_the_old_task_if_it_needs_its_capacity_or_a_delay():
    assert [] == _beside_stopping(1, cpus=5)
    assert [] == _beside_stopping(1, delay_s=1.0)


@pytest.mark.parametrize(
    ("policy", "attempt", "ran_ms", "has_failed"),
    [
        ({"monitor_s": 1.0}, 0, 1_500, True),
        ({"min_healthy_s": 30.0}, 0, 10_000, True),
        ({}, 2, 6_000, True),
        ({}, 0, 6_000, False),
    ],
)
def test_a_task_that_ends_before_it_has_proved_itself_has_failed(
    policy, attempt, ran_ms, has_failed
):
    shop = Shop(3, **policy)
    shop.begins()
    shop.deploy("b")
    for number in range(attempt + 1):
        shop.until(lambda: 2 in shop.running())
        new = min((x for x in shop.of_revision(2) if x.is_healthy), key=lambda x: x.slot)
        assert (number, RolloutPhase.UPDATING) == (new.attempt, shop.rollout.phase)
        shop.now_ms += ran_ms
        shop.report(new, TaskState.FAILED)
    shop.control()
    assert has_failed == shop.is_at(RolloutPhase.PAUSED)
