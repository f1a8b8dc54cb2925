"""The capacity that is kept for a database without a node costs others no more than it must."""

import pytest
from attrs import evolve

from meshswarm.control.standby.candidates import WAY_OUT_MS
from meshswarm.model.node import Availability
from meshswarm.model.task import TaskState
from meshswarm.model.volume_group import PoolFacts, StandbyPolicy
from meshswarm.store.commands import UpdateNode
from meshswarm.store.topics.volume_groups import ReportStandby
from tests.control.rollouts.test_held_back import reserving
from tests.control.standby.test_capacity_holds import (
    EagerWorld,
    _app,
    _database,
    _only_on,
    _two_nodes,
)
from tests.control.standby.test_priorities import _after, _World
from tests.support.standby_world import A, B, C, primary_report, stateful


class _SlowCopies(EagerWorld):
    """No copy on b ever becomes complete."""

    def _reports(self):
        found = super()._reports()
        return [x for x in found if not (isinstance(x, ReportStandby) and x.node_id == B.id)]


def _all_on_a(world, *specs):
    others = [node for node in sorted(world.view.nodes) if node != A.id]
    for node_id in others:
        world.do(UpdateNode(node_id=node_id, availability=Availability.PAUSE))
    world.deploy(*specs)
    for node_id in others:
        world.do(UpdateNode(node_id=node_id, availability=Availability.ACTIVE))
    return world


def _vip(gibibytes, node=A, name="vip", **fields):
    return _app(gibibytes, name, constraints=_only_on(node), **{"priority": 5, **fields})


def _crash(world, name):
    world.report(*world.healthy(world.view.find_service(name)), TaskState.FAILED)
    world.wait(20_000)


@pytest.mark.parametrize("end", ["time", "capacity on the primary", "no replica", "obstacle"])
def test_a_waiting_task_gets_the_capacity_once_it_is_no_longer_kept(end):
    world = _two_nodes([_database("db", 5)], [], _SlowCopies)
    world.deploy(_vip(5), _app(5, constraints=_only_on(B)))
    assert {"vip.1": "a"} == world.running()
    match end:
        case "time":
            world.wait(WAY_OUT_MS)
        case "capacity on the primary":
            world.deploy(_vip(5, replicas=0))
        case "no replica":
            world.deploy(_database("db", 5, replicas=0))
        case "obstacle":
            world.do(primary_report(world.row, obstacle="no snapshot"))
    assert "b" == world.running()["app.1"]


def test_no_capacity_is_kept_on_a_node_that_cannot_get_a_copy():
    low = evolve(
        B,
        description=evolve(
            B.description, volume_pool=PoolFacts(mirror_obstacle="", low_space="1% free")
        ),
    )
    world = _all_on_a(EagerWorld(A, low), _database("db", 5))
    world.deploy(_vip(5), _app(5))
    assert {"vip.1": "a", "app.1": "b"} == world.running()


def test_no_capacity_is_kept_for_a_volume_group_that_moves_only_as_a_whole():
    worker = reserving(stateful("worker", "db", standby=None, priority=1), 3)
    world = _two_nodes([_database("db", 3), worker], [_vip(4, B, "x"), _app(3)])
    world.deploy(_vip(4, priority=1))
    _crash(world, "app")
    assert "b" == world.running()["app.1"]


def test_no_capacity_is_kept_after_a_move_has_failed():
    world = _two_nodes([_database("db", 5)], [], _World)
    world.is_stuck = True
    world.deploy(_vip(5), _app(5))
    world.wait(200_000)
    assert "b" == world.running()["app.1"]


def test_another_database_restarts_where_a_lesser_task_would_have_to_be_preempted():
    world = _two_nodes(
        [_database("one", 4, priority=1)], [_database("two", 3), _app(4)], _SlowCopies
    )
    world.deploy(_vip(8))
    _crash(world, "two")
    assert {"vip.1": "a", "two.1": "b", "app.1": "b"} == world.running()


def test_two_displaced_databases_keep_capacity_on_different_nodes():
    databases = (_database(name, 3, standby=StandbyPolicy(copies=2)) for name in ("one", "two"))
    world = _all_on_a(EagerWorld(), *databases, _app(2))
    world.deploy(_vip(4, B, "x"), _vip(4, C, "y"))
    world.deploy(_vip(8))
    assert {"one.1", "two.1"} <= world.running().keys()


def test_a_sidecar_that_is_preempted_is_not_replaced_on_the_capacity_that_it_gives_up():
    sidecar = _app(2, "sidecar", priority=-1, depends_on=_after("app"))
    sidecar = evolve(sidecar, task=evolve(sidecar.task, network_service="app"))
    world = EagerWorld(A)
    world.deploy(_app(2, priority=5), sidecar)
    world.deploy(_vip(5))
    assert {"app.1", "vip.1"} == world.running().keys()
    assert 1 == len(world.view.tasks_of(world.view.find_service("sidecar").id))
