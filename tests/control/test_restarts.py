"""After a crash or a reboot a task gets its capacity back, whatever else waits for capacity."""

import pytest
from attrs import evolve

from meshswarm.model.node import Availability
from meshswarm.model.placement import Affinity, Placement
from meshswarm.model.service import Mode, RestartCondition, RestartPolicy
from meshswarm.model.task import TaskState
from meshswarm.reports.why import why
from meshswarm.store.commands import UpdateNode
from tests.control.rollouts.test_held_back import CONTAINER, EXPORTER, reserving
from tests.control.standby.test_capacity_holds import _only_on, _two_nodes
from tests.support.builders import service_spec
from tests.support.standby_world import A, B, StandbyWorld, stateful

MAIN = evolve(CONTAINER, priority=0)
WEB = evolve(MAIN, name="web")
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
    "main": [reserving(MAIN, 5), EXPORTER],
    "sidecar": [reserving(MAIN, 1), reserving(EXPORTER, 4)],
}

WAITING = {
    "task": service_spec("new"),
    "release": WEB,
    "global": service_spec("new", mode=Mode.GLOBAL),
    "sidecar": BESIDE_WEB,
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
        world = StandbyWorld(A)
        world.deploy(*(service_spec(f"idle{n}", replicas=0) for n in range(earlier)), *specs)
        world.deploy(reserving(WAITING[waiting], 5))
        for _ in range(2):
            assert {spec.name for spec in specs} == _end(world, *ending)
            world.change_leader()


def test_the_capacity_of_a_task_that_stays_down_is_free_at_once():
    world, once = StandbyWorld(A), RestartPolicy(condition=RestartCondition.NONE)
    world.deploy(reserving(service_spec("db", restart=once), 5), WEB)
    world.deploy(reserving(WEB, 5))
    assert {"web"} == _end(world, "db", "web")
    assert {2} == {task.revision for task in world.view.tasks.values() if task.is_live}


@pytest.mark.parametrize("ending", [["db", "exporter"], ["db", "exporter", "web"]])
def test_a_main_container_whose_release_fits_nowhere_restarts_on_a_full_node(ending):
    world = StandbyWorld(A)
    world.deploy(reserving(MAIN, 3), reserving(EXPORTER, 2), reserving(WEB, 2))
    elsewhere = evolve(MAIN, task=evolve(MAIN.task, constraints=_only_on(B)))
    world.deploy(reserving(elsewhere, 3))
    assert {"db", "exporter", "web"} == _end(world, *ending)


def test_a_replica_restarts_if_only_another_replica_has_capacity_for_the_new_sidecar():
    filler = reserving(service_spec("filler"), 5)
    world = _two_nodes([filler], [])
    world.deploy(evolve(reserving(MAIN, 2), replicas=2))
    world.deploy(evolve(reserving(EXPORTER, 5), replicas=2))
    before = world.running()
    _end(world, "db")
    assert (4, before.keys()) == (len(before), world.running().keys())


@pytest.mark.parametrize("step", [1, -1])
def test_held_capacity_does_not_part_services_that_must_run_together(step):
    beside = Placement(affinities=(Affinity(service="db"),))
    web = stateful("web", "data", standby=None, placement=beside)
    world = StandbyWorld(A, B)
    world.do(pause := UpdateNode(node_id=B.id, availability=Availability.PAUSE))
    world.deploy(*[evolve(web, replicas=0), service_spec("db")][::step])
    world.deploy(web)
    world.do(evolve(pause, availability=Availability.ACTIVE))
    _end(world, "db", "web")
    assert {"db.1": "a", "web.1": "a"} == world.running()


def test_a_waiting_takeover_takes_nothing_from_tasks_that_restart():
    own = [reserving(stateful("db", "data"), 3), reserving(WEB, 3)]
    world = _two_nodes([reserving(stateful("other", "other"), 4)], own)
    world.kill(A)
    world.wait(30_000)
    assert "a" == world.running()["other.1"]
    assert {"db", "web", "other"} == _end(world, "db", "web")
    assert "a" == world.running()["other.1"]


def test_why_tells_what_a_new_sidecar_without_a_task_waits_for():
    def said():
        report = why(world.view, world.view.find_service("beside"), world.now_ms)
        return "\n".join([*report.summary, *(slot.message for slot in report.slots)])

    world = StandbyWorld(A)
    world.deploy(WEB)
    world.deploy(reserving(WEB, 9), reserving(BESIDE_WEB, 8))
    assert "0 of 1 slots so far, in the version that is being rolled out" in said()
    world.deploy(reserving(WEB, 1), reserving(BESIDE_WEB, 9))
    assert "a slot has no healthy task" in said()
