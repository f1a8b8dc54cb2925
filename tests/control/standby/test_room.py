"""A set does not go to a node whose unreserved CPUs or memory are too few for its tasks."""

from unittest.mock import AsyncMock

import pytest
from attrs import evolve

from meshswarm.actions.standby.takeovers import _check_move, plan_takeover
from meshswarm.control.explain.standby import findings
from meshswarm.control.nodes.kept_tasks import why_node_stays
from meshswarm.errors import Conflict
from meshswarm.model.ailment import AilmentKind
from meshswarm.model.dependency import Condition, Dependency
from meshswarm.model.node import Availability
from meshswarm.model.resources import Resources
from meshswarm.model.service import Comparison, Constraint, RuntimeKind
from meshswarm.model.task import TaskState
from meshswarm.store.commands import UpdateNode
from meshswarm.store.topics.nodes import AnnounceShutdown
from meshswarm.store.topics.standby import AcceptLoss, MoveSet
from tests.control.standby.test_findings import said
from tests.support.builders import service_spec
from tests.support.set_world import A, B, C, SetWorld, stateful, symptoms_report

HALF, MOST = Resources(memory_bytes=4 << 30), Resources(memory_bytes=6 << 30)
DRAIN = UpdateNode(node_id=A.id, availability=Availability.DRAIN)
LACKS = "b has less than 4 GiB of memory unreserved"


def _filler(node, **changes):
    there = Constraint(key="node.hostname", comparison=Comparison.EQUAL, value=f"host-{node.name}")
    return service_spec(f"on-{node.name}", reservations=MOST, constraints=(there,), **changes)


def _exporter(reservations):
    after = (Dependency(service="db", condition=Condition.STARTED),)
    container = {"runtime": RuntimeKind.DOCKER, "image": "exporter", "network_service": "db"}
    return service_spec("exporter", reservations=reservations, depends_on=after, **container)


def _crowded(*full, specs=(), **needs):
    """Return a world in which `db` runs on a and has a copy on b, before these nodes fill up."""
    world = SetWorld()
    world.deploy(stateful("db", "data", **needs or {"reservations": HALF}), *specs)
    assert (A.id, "b") == (world.row.owner, world.standbys())
    world.deploy(*map(_filler, reversed(full)))
    return world


def _lose_owner(world):
    world.kill(A)
    world.wait(15_000)
    world.offer(B)
    world.wait(60_000)


def _lost_in_a_release_that_fits_nowhere():
    world = _crowded(B, C, reservations=Resources(memory_bytes=1 << 30))
    spec = world.view.find_service("db").spec
    world.deploy(evolve(spec, task=evolve(spec.task, reservations=Resources(memory_bytes=9 << 30))))
    _lose_owner(world)
    return world


def _found(world):
    return [one.text for one in findings(world.view, world.now_ms) if one.is_trouble]


def test_a_node_with_room_gets_the_copy():
    world = _crowded(B)
    assert ("c", []) == (world.standbys(), _found(world))


def test_a_copy_without_room_stays_if_no_node_has_any_and_is_no_protection():
    world = _crowded(B, C)
    assert "b" == world.standbys()
    assert [f"the tasks with data fit on no standby, since {LACKS}"] == _found(world)


def test_what_a_follower_reserves_counts():
    world = _crowded(B, specs=[_exporter(HALF)], reservations=Resources())
    assert "c" == world.standbys()


def test_tasks_that_would_make_way_do_not_count():
    world = _crowded(B, reservations=HALF, priority=1)
    assert ("b", []) == (world.standbys(), _found(world))
    _lose_owner(world)
    assert {"db.1": "b"} == world.running()


@pytest.mark.parametrize("command", [DRAIN, symptoms_report(A, AilmentKind.LINK)])
def test_tasks_are_not_stopped_for_a_standby_without_room(command):
    world = _crowded(B, C)
    world.do(command)
    world.wait(5_000)
    assert (None, "a") == (world.row.takeover, world.running().get("db.1"))


def test_a_drain_says_what_keeps_the_set_and_goes_on_once_there_is_room():
    world = _crowded(B, C)
    world.do(DRAIN)
    stays = f"a has data, and its standby cannot start the tasks, since {LACKS}; see"
    assert [f"{stays}: meshswarm node ps b"] == why_node_stays(world.view, A.id)
    world.deploy(_filler(B, replicas=0))
    world.take_last_snapshot()
    world.offer(B)
    assert "b" == world.running()["db.1"]


def test_a_move_to_a_node_without_room_is_refused():
    world = _crowded(B)
    with pytest.raises(Conflict, match=f"data cannot move to b: {LACKS}"):
        _check_move(world.view, world.row, world.view.nodes[B.id], force=False)


def test_a_move_is_given_up_if_its_target_fills_up():
    world = _crowded()
    world.slow = {C.id}
    world.do(MoveSet(id=world.row.id, node_id=C.id))
    world.deploy(_filler(C))
    assert (None, "a") == (world.row.moves_to, world.running()["db.1"])
    assert "c has less than 4 GiB of memory unreserved" == world.row.failure


def test_a_lost_owner_keeps_a_set_that_its_standby_cannot_run():
    world = _crowded(B, C)
    _lose_owner(world)
    assert A.id == world.row.owner
    assert "db is down until you act" in said(world)
    assert LACKS in said(world)
    assert "volume takeover" not in said(world)
    world.revive(A)
    world.wait(10_000)
    assert (None, "a") == (world.row.takeover, world.running()["db.1"])


def test_a_waiting_takeover_goes_on_once_there_is_room():
    world = _crowded(B, C)
    _lose_owner(world)
    world.deploy(_filler(B, replicas=0))
    assert "b" == world.running()["db.1"]


async def test_a_user_may_take_a_set_over_to_a_node_without_room_and_is_warned():
    world = _crowded(B, C)
    _lose_owner(world)
    plan = await plan_takeover(AsyncMock(read=AsyncMock(return_value=world.view)), "data")
    assert f"{LACKS}, so the tasks stay down until you make room there" in plan.loss
    world.do(plan.command)
    assert B.id == world.row.owner


def test_the_way_out_of_a_release_that_fits_no_standby_is_a_rollback():
    world = _lost_in_a_release_that_fits_nowhere()
    assert "meshswarm rollback db" in said(world)


@pytest.mark.parametrize("is_lost", [False, True])
def test_other_tasks_of_the_owner_do_not_take_the_room_on_the_standby(is_lost):
    world = SetWorld()
    world.deploy(stateful("db", "data", reservations=HALF))
    pauses = [UpdateNode(node_id=one.id, availability=Availability.PAUSE) for one in (B, C)]
    for pause in pauses:
        world.do(pause)
    world.deploy(service_spec("app", reservations=HALF))
    world.do(evolve(pauses[0], availability=Availability.ACTIVE))
    world.deploy(evolve(_filler(B), task=evolve(_filler(B).task, reservations=HALF)))
    if is_lost:
        _lose_owner(world)
    else:
        world.do(DRAIN)
        world.take_last_snapshot()
        world.offer(B)
    assert {"db.1": "b", "app.1": "a", "on-b.1": "b"} == world.running()


def test_a_release_without_a_node_is_not_called_healthy():
    world = _lost_in_a_release_that_fits_nowhere()
    world.do(AcceptLoss(id=world.row.id, takeover=world.row.takeovers))
    assert "a slot still waits for a node" in said(world)


def test_a_shutdown_saves_the_last_writes_even_without_room():
    world = _crowded(B, C)
    world.do(AnnounceShutdown(node_id=A.id, incarnation=1))
    world.take_last_snapshot()
    world.offer(B)
    assert (B.id, 0) == (world.row.owner, world.row.last_switch.lost_ms)


def test_a_crash_on_a_drained_node_does_not_send_the_set_to_a_full_one():
    world = _crowded(B, C)
    world.do(DRAIN)
    (crashing,) = world.view.tasks_of(world.view.find_service("db").id)
    world.report(crashing, TaskState.FAILED)
    world.wait(5_000)
    assert (None, A.id) == (world.row.takeover, world.row.owner)


def test_a_lost_set_is_taken_over_if_only_a_service_beside_the_database_does_not_fit():
    worker = stateful("worker", "data", standby=None, reservations=HALF)
    world = _crowded(B, C, specs=[worker], reservations=Resources(memory_bytes=1 << 30))
    _lose_owner(world)
    assert "b" == world.running()["db.1"]
    assert _found(world)[0].startswith("worker is down")


def test_of_two_sets_only_as_many_leave_a_drained_node_as_fit_their_standby():
    world = SetWorld(A, B)
    world.do(UpdateNode(node_id=B.id, availability=Availability.PAUSE))
    world.deploy(*(stateful(name, f"{name}-data", reservations=HALF) for name in ("one", "two")))
    world.do(UpdateNode(node_id=B.id, availability=Availability.ACTIVE))
    world.deploy(evolve(_filler(B), task=evolve(_filler(B).task, reservations=HALF)))
    world.do(DRAIN)
    assert 1 == sum(row.takeover is not None for row in world.view.volume_sets.values())


def test_the_whole_stack_is_to_be_rolled_back_if_several_of_its_services_have_grown():
    world = SetWorld()
    specs = [evolve(one, stack="shop") for one in (stateful("db", "data"), _exporter(Resources()))]
    world.deploy(*specs)
    too_much = Resources(memory_bytes=9 << 30)
    world.deploy(*(evolve(one, task=evolve(one.task, reservations=too_much)) for one in specs))
    _lose_owner(world)
    assert "meshswarm rollback -p shop" in said(world)
