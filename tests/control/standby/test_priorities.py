"""A database is as important as the app that needs it."""

import pytest
from attrs import evolve

from meshswarm.actions.stacks.rollback import lack_for_stack
from meshswarm.control.scheduling.priorities import priority_of
from meshswarm.model.network import NetworkUse
from meshswarm.model.node import Availability
from meshswarm.model.placement import Affinity, Placement
from meshswarm.model.service import Condition, Dependency
from meshswarm.model.stack import StackSpec
from meshswarm.model.task import TaskState
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.store.commands import UpdateNode
from meshswarm.store.topics.volume_groups import MoveVolumeGroup
from tests.control.rollouts.test_held_back import reserving
from tests.control.standby.test_capacity import DRAIN
from tests.control.standby.test_capacity_holds import (
    EagerWorld,
    RestlessWorld,
    _app,
    _database,
    _on_b_without_a,
    _only_on,
    _two_nodes,
)
from tests.support.standby_world import A, B, stateful

STANDBYS = pytest.mark.parametrize(
    "standby", [StandbyPolicy(), StandbyPolicy(streams=True)], ids=["files", "postgres"]
)


def _web(gibibytes, **fields):
    return _app(gibibytes, "s_web", **{"stack": "s", "priority": 10, **fields})


def _after(name):
    return (Dependency(service=name, condition=Condition.STARTED),)


@STANDBYS
@pytest.mark.parametrize("b_is", ["full", "drained", "lost"])
def test_a_database_is_not_preempted_for_its_own_stack(standby, b_is):
    world = _two_nodes([_database("s_db", 5, stack="s", standby=standby)], [_app(5, priority=10)])
    if b_is == "drained":
        world.do(UpdateNode(node_id=B.id, availability=Availability.DRAIN))
    elif b_is == "lost":
        world.deploy(_app(5, replicas=0))
        world.kill(B)
    world.deploy(_app(5, priority=10, constraints=_only_on(B)), _web(5))
    world.wait(60_000)
    assert "a" == world.running()["s_db.1"]
    assert "s_web.1" not in world.running()


@STANDBYS
def test_a_crash_does_not_give_the_capacity_of_a_database_to_its_own_stack(standby):
    world = _two_nodes([_database("s_db", 5, stack="s", standby=standby)], [_app(5, priority=10)])
    world.deploy(_web(5))
    world.report(*world.healthy(world.view.find_service("s_db")), TaskState.FAILED)
    world.wait(60_000)
    assert {"s_db.1": "a", "app.1": "b"} == world.running()


@STANDBYS
def test_a_database_that_is_lost_with_its_app_gets_the_capacity_first(standby):
    database = _database("s_db", 4, stack="s", standby=standby)
    world = _two_nodes([database, _web(3)], [_app(3, priority=10)])
    assert {"s_db.1", "app.1"} == _on_b_without_a(world)


def test_others_are_preempted_for_a_database_as_they_would_for_its_app():
    world = _two_nodes([_database("s_db", 4, stack="s"), _web(1)], [_app(7)])
    assert {"s_db.1", "s_web.1"} == _on_b_without_a(world)


@pytest.mark.parametrize("first", ["s_one", "s_two"])
def test_the_own_priorities_decide_between_two_databases_of_a_stack(first):
    databases = [_database(x, 4, stack="s", priority=int(x == first)) for x in ("s_one", "s_two")]
    world = _two_nodes(databases, [_web(4)])
    assert {f"{first}.1", "s_web.1"} == _on_b_without_a(world)


def test_a_database_without_a_standby_is_not_preempted_for_what_depends_on_it():
    world = EagerWorld(A)
    world.deploy(_database("db", 5, standby=None), _app(0.5, "pool", depends_on=_after("db")))
    world.deploy(_app(5, priority=10, depends_on=_after("pool")))
    assert {"db.1", "pool.1"} == world.running().keys()


@pytest.mark.parametrize("own", [0, 10])
def test_the_service_whose_network_a_database_shares_is_not_preempted_either(own):
    database = _database("s_db", 1, stack="s", priority=own, depends_on=_after("s_vpn"))
    database = evolve(database, task=evolve(database.task, network_service="s_vpn"))
    world = _two_nodes([_app(4, "s_vpn", stack="s"), database], [_app(5, priority=10)])
    world.deploy(_web(5))
    assert {"s_vpn.1": "a", "s_db.1": "a", "app.1": "b"} == world.running()


def test_a_sidecar_without_which_a_database_finds_no_node_is_not_preempted():
    exporter = _app(2, "s_exporter", stack="s", depends_on=_after("s_db"))
    exporter = evolve(exporter, task=evolve(exporter.task, network_service="s_db"))
    world = _two_nodes([_database("s_db", 3, stack="s"), exporter], [_app(7, priority=10)])
    world.deploy(_web(4))
    world.report(*world.healthy(world.view.find_service("s_db")), TaskState.FAILED)
    world.wait(60_000)
    assert {"s_db.1": "a", "s_exporter.1": "a", "app.1": "b"} == world.running()


@pytest.mark.parametrize(("own", "of_web"), [(0, 10), (10, 0)])
def test_the_worker_that_moves_with_a_database_gets_its_capacity_as_the_database_does(own, of_web):
    worker = reserving(stateful("s_worker", "s_db", standby=None, stack="s"), 3)
    database = _database("s_db", 2, stack="s", priority=own)
    on_b = [_app(5, constraints=_only_on(B)), _web(0.5, priority=of_web)]
    world = _two_nodes([database, worker], on_b)
    world.do(DRAIN)
    world.wait(60_000)
    assert {"s_db.1": "b", "s_worker.1": "b", "s_web.1": "b"} == world.running()


@pytest.mark.parametrize(("own", "of_web"), [(0, 10), (10, 0)])
def test_a_drain_waits_for_free_capacity_for_a_colocated_task_since_that_displaces_none(
    own, of_web
):
    on_host = {"stack": "s", "networks": (NetworkUse(name="host", external=True),)}
    worker = reserving(stateful("s_worker", standby=None, **on_host), 4)
    on_b = [_app(5, constraints=_only_on(B)), _web(0.5, priority=of_web)]
    world = _two_nodes([_database("s_db", 1, priority=own, **on_host), worker], on_b)
    world.do(DRAIN)
    world.wait(60_000)
    assert {"s_db.1": "a", "s_worker.1": "a", "s_web.1": "b", "app.1": "b"} == world.running()
    world.deploy(_app(5, replicas=0))
    world.wait(60_000)
    assert {"s_db.1": "b", "s_worker.1": "b", "s_web.1": "b"} == world.running()


def _priorities(*specs):
    world = EagerWorld(A, B)
    world.deploy(*specs)
    return {
        service.spec.name: priority_of(world.view, service)
        for service in world.view.services.values()
    }


@pytest.mark.parametrize(("own", "of_group"), [(0, 10), (-1, 0)])
def test_all_of_a_volume_group_inherit_unless_its_database_is_dispensable(own, of_group):
    worker = stateful("s_worker", "s_db", "s_media", standby=None, stack="s")
    thumbs = stateful("s_thumbs", "s_media", standby=None, stack="s")
    found = _priorities(_database("s_db", 1, stack="s", priority=own), worker, thumbs, _web(1))
    assert {"s_db": own or 10, "s_worker": of_group, "s_thumbs": of_group, "s_web": 10} == found


def test_the_same_template_for_a_volume_passes_no_priority_to_another_stack():
    template = "{{.Service.Name}}-data"
    first = stateful("s_db", template, stack="s", priority=10)
    assert {"s_db": 10, "t_db": 0} == _priorities(first, stateful("t_db", template, stack="t"))


@STANDBYS
@pytest.mark.parametrize("of_web", [0, 10])
def test_a_database_is_preempted_for_one_of_its_stack_that_is_ranked_above_it(standby, of_web):
    main = _database("s_main", 5, stack="s", standby=standby, priority=1)
    on_b = [_database("s_stats", 5, stack="s"), _web(1, priority=of_web)]
    assert {"s_main.1", "s_web.1"} == _on_b_without_a(_two_nodes([main], on_b))


def test_postgres_is_not_preempted_for_an_app_whose_files_have_a_standby():
    database = _database("s_db", 5, stack="s", standby=StandbyPolicy(streams=True))
    world = _two_nodes([database], [_app(5, priority=10)])
    world.deploy(_database("s_web", 5, stack="s", priority=10))
    assert {"s_db.1": "a", "app.1": "b"} == world.running()


def test_a_rollback_with_data_judges_who_is_preempted_by_the_priorities_that_it_brings_back():
    def stack(db, web, priority):
        app = _web(web, priority=priority, constraints=_only_on(A), depends_on=_after("s_db"))
        return StackSpec(name="s", services=(_database("s_db", db, stack="s"), app))

    world = _two_nodes(stack(2, 5, 0).services, [])
    assert "memory" in lack_for_stack(world.view, [world.row], stack(6, 1, 10), A.id)


@pytest.mark.parametrize(("stack", "priority"), [("s", -1), ("other", 0)])
def test_a_negative_priority_and_that_of_another_stack_stand(stack, priority):
    world = EagerWorld(A)
    world.deploy(_database(f"{stack}_db", 5, stack=stack, priority=priority))
    world.deploy(_web(5))
    assert {"s_web.1"} == world.running().keys()


def test_a_task_that_can_start_elsewhere_is_preempted_before_a_database():
    world = _two_nodes([_database("db", 5)], [_app(5)])
    world.deploy(_web(5))
    assert {"db.1": "a", "s_web.1": "b"} == world.running()


class _World(RestlessWorld):
    is_stuck = False

    def _next_steps(self, row):
        return () if self.is_stuck else super()._next_steps(row)


@STANDBYS
@pytest.mark.parametrize("priority", [0, 10])
@pytest.mark.parametrize("target", ["works", "hangs", "is lost"])
def test_a_database_keeps_its_old_capacity_until_its_move_has_ended(standby, priority, target):
    world = _two_nodes([_database("s_db", 5, stack="s", standby=standby)], [], _World)
    world.deploy(_web(5, constraints=_only_on(A), priority=priority))
    world.is_stuck = target != "works"
    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    if target == "is lost":
        assert world.row.takeover.is_stopped
        world.kill(B)
    world.wait(200_000)
    moved = {"s_db.1": "b", "s_web.1": "a"}
    assert (moved if target == "works" else {"s_db.1": "a"}) == world.running()


@pytest.mark.parametrize("is_apart", [False, True])
def test_the_old_capacity_attracts_no_task_but_keeps_off_those_that_must_run_apart(is_apart):
    world = _two_nodes([_database("db", 2)], [_app(1, "x")], _World)
    world.is_stuck = True
    world.do(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    rule = Affinity(service="db", is_apart=is_apart)
    world.deploy(_app(1, placement=Placement(affinities=(rule,))))
    assert "a" != world.running().get("app.1")


@STANDBYS
@pytest.mark.parametrize("kind", [EagerWorld, RestlessWorld])
@pytest.mark.parametrize("of_web", [0, 10])
def test_an_app_that_is_displaced_with_its_database_leaves_it_the_standby(standby, kind, of_web):
    on_a = [_database("s_db", 4, stack="s", standby=standby), _web(3, priority=of_web)]
    world = _two_nodes(on_a, [_app(4, priority=50)], kind)
    world.deploy(_app(8, "vip", priority=50, constraints=_only_on(A)))
    assert {"s_db.1": "b", "vip.1": "a", "app.1": "b"} == world.running()
