"""While a release finds no node, a slot that loses its task starts the old version again."""

import pytest
from attrs import evolve

from meshswarm.model.node import Availability
from meshswarm.model.resources import Resources
from meshswarm.model.service import Condition, Dependency, RuntimeKind
from meshswarm.model.task import Health, TaskState
from meshswarm.store.commands import UpdateNode
from tests.control.standby.test_findings import said
from tests.support.builders import service_spec
from tests.support.standby_world import A, B, StandbyWorld, stateful

PLAIN = service_spec("db")
CONTAINER = service_spec("db", runtime=RuntimeKind.DOCKER, image="db", priority=1)
"""Its priority lets a pass visit it before its sidecar, so that one pass settles both."""
WITH_VOLUME = stateful("db", "data", standby=None)
WITH_STANDBY = stateful("db", "data")
EXPORTER = service_spec(
    "exporter",
    depends_on=(Dependency(service="db", condition=Condition.STARTED),),
    runtime=RuntimeKind.DOCKER,
    image="exporter",
    network_service="db",
)


def reserving(spec, gibibytes):
    reservations = Resources(memory_bytes=int(gibibytes * 2**30))
    return evolve(spec, task=evolve(spec.task, reservations=reservations))


def _held_up(*specs):
    """Return a world in which the last of these services has a release that fits nowhere."""
    world = StandbyWorld(A, B)
    world.deploy(*(reserving(spec, 1) for spec in specs))
    world.deploy(reserving(specs[-1], 9))
    assert ["a: 1"] * len(specs) == _serving(world)
    return world


def _serving(world):
    """Return the node and the revision of each running task."""
    tasks = sorted(world.view.tasks.values(), key=lambda task: task.service_name)
    running = (task for task in tasks if task.status.state is TaskState.RUNNING)
    return [
        f"{world.view.nodes[container.node_id].name}: {container.revision}" for container in running
    ]


def _report(world, state, **details):
    (task,) = (x for x in world.view.tasks_of(world.view.find_service("db").id) if x.is_live)
    world.report(task, state, **details)
    world.work()


@pytest.mark.parametrize(
    "specs", [[PLAIN], [WITH_VOLUME], [CONTAINER, EXPORTER], [WITH_STANDBY, EXPORTER]]
)
def test_the_old_version_is_restarted_after_each_crash(specs):
    world = _held_up(*specs)
    world.do(UpdateNode(node_id=B.id, availability=Availability.PAUSE))
    for _ in range(8):
        _report(world, TaskState.FAILED)
        world.now_ms += 60_000
        world.work()
        assert ["a: 1"] * len(specs) == _serving(world)


def test_a_task_that_is_not_ready_for_a_moment_is_kept():
    world = _held_up(PLAIN)
    _report(world, TaskState.RUNNING, health=Health.NOT_READY)
    assert ["a: 1"] == _serving(world)
    assert "the new version cannot start" in said(world)


@pytest.mark.parametrize("held_ms", [0, 700_000], ids=["active", "paused"])
@pytest.mark.parametrize(
    "specs", [[PLAIN], [WITH_STANDBY], [CONTAINER, EXPORTER], [WITH_STANDBY, EXPORTER]]
)
def test_the_old_version_takes_over_from_a_lost_node(specs, held_ms):
    world = _held_up(*specs)
    world.now_ms += held_ms
    world.work()
    world.kill(A)
    world.wait(15_000)
    if world.view.volume_sets:
        world.offer(B)
    assert ["b: 1"] * len(specs) == _serving(world)


def test_a_task_stays_on_its_silent_node_if_neither_version_finds_another():
    world = _held_up(PLAIN)
    world.do(UpdateNode(node_id=B.id, availability=Availability.PAUSE))
    world.kill(A)
    world.wait(15_000)
    assert ["a: 1"] == _serving(world)


def test_the_release_goes_on_once_there_is_capacity():
    world, other = StandbyWorld(A), reserving(service_spec("other"), 6)
    world.deploy(reserving(WITH_VOLUME, 1), other)
    world.deploy(reserving(WITH_VOLUME, 4))
    _report(world, TaskState.FAILED)
    world.deploy(evolve(other, replicas=0))
    assert ["a: 2"] == _serving(world)


def test_a_broken_slot_gets_a_new_version_for_which_others_are_preempted():
    world, spec = StandbyWorld(A), evolve(PLAIN, priority=1)
    world.deploy(reserving(spec, 2), reserving(service_spec("other"), 6))
    _report(world, TaskState.RUNNING, health=Health.NOT_READY)
    world.deploy(reserving(spec, 7))
    assert ["a: 2"] == _serving(world)


def test_a_crashed_task_still_goes_where_the_new_version_of_its_sidecar_fits():
    world, pause = StandbyWorld(A, B), UpdateNode(node_id=B.id, availability=Availability.PAUSE)
    world.do(pause)
    other = service_spec("other", priority=1)
    world.deploy(reserving(CONTAINER, 1), reserving(EXPORTER, 1), reserving(other, 4))
    world.do(evolve(pause, availability=Availability.ACTIVE))
    world.deploy(reserving(EXPORTER, 5))
    _report(world, TaskState.FAILED)
    world.wait(15_000)
    assert ["b: 1", "b: 2", "a: 1"] == _serving(world)
