"""After a crash or a reboot a task gets its room back, whatever else waits for room."""

import pytest
from attrs import evolve

from meshswarm.model.service import Mode, RestartCondition, RestartPolicy
from meshswarm.model.task import TaskState
from tests.control.rollouts.test_held_back import CONTAINER, EXPORTER, reserving
from tests.support.builders import service_spec
from tests.support.set_world import A, SetWorld, stateful

ANCHOR = evolve(CONTAINER, priority=0)
WEB = evolve(ANCHOR, name="web")
BESIDE_WEB = evolve(
    EXPORTER,
    name="beside",
    depends_on=(evolve(EXPORTER.depends_on[0], service="web"),),
    task=evolve(EXPORTER.task, network_service="web"),
)

RUNNING = {
    "plain": [reserving(service_spec("db"), 5)],
    "global": [reserving(service_spec("db", mode=Mode.GLOBAL), 5)],
    "standby": [reserving(stateful("db", "data"), 5)],
    "anchor": [reserving(ANCHOR, 5), EXPORTER],
}

WAITING = {
    "task": service_spec("new"),
    "release": WEB,
    "global": service_spec("new", mode=Mode.GLOBAL),
    "follower": BESIDE_WEB,
    "standby": stateful("new", "new"),
}


def _end(world, *names):
    for task in world.view.tasks.values():
        if task.service_name in names and task.is_live and task.node_id:
            world.report(task, TaskState.FAILED)
    world.wait(20_000)
    return {name.partition(".")[0] for name in world.running()}


@pytest.mark.parametrize("ending", [["db"], ["db", "web", "exporter"]], ids=["crash", "reboot"])
@pytest.mark.parametrize("waiting", WAITING)
@pytest.mark.parametrize("running", RUNNING)
def test_what_ran_runs_again(running, waiting, ending):
    specs = [*RUNNING[running], WEB]
    for earlier in range(3):  # the ids of the services decide their order
        world = SetWorld(A)
        world.deploy(*(service_spec(f"idle{n}", replicas=0) for n in range(earlier)), *specs)
        world.deploy(reserving(WAITING[waiting], 5))
        for _ in range(2):
            assert {one.name for one in specs} == _end(world, *ending)
            world.change_leader()


def test_the_room_of_a_task_that_stays_down_is_free_at_once():
    world, once = SetWorld(A), RestartPolicy(condition=RestartCondition.NONE)
    world.deploy(reserving(service_spec("db", restart=once), 5), WEB)
    world.deploy(reserving(WEB, 5))
    assert {"web"} == _end(world, "db", "web")
    assert {2} == {task.revision for task in world.view.tasks.values() if task.is_live}
