"""No running task stops before its successor is fetched, and one replica needs no gap."""

import pytest
from attrs import evolve

from meshswarm.control.services.slots import replicas_of
from meshswarm.model.network import Port
from meshswarm.model.node import Availability
from meshswarm.model.placement import Placement
from meshswarm.model.rollout import RolloutPhase, UpdatePolicy
from meshswarm.model.service import (
    Dependency,
    Mode,
    RestartCondition,
    RestartPolicy,
    RuntimeKind,
    ServiceSpec,
)
from meshswarm.model.task import DesiredState, Reason, TaskState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.network.endpoints import chosen, endpoint_of
from meshswarm.store.commands import PauseRollout, PutService, ResumeRollout, SetDesired, UpdateNode
from tests.support.builders import node, task_spec
from tests.support.model_world import ModelWorld

N1, N2 = node("n1"), node("n2")
PREFERRING = UpdatePolicy(prefers_start_first=True)
DATA = (Mount(kind=MountKind.VOLUME, source="data", target="/data"),)


class Web:
    """A cluster in which version 1 of a service runs."""

    def __init__(self, *nodes, task=None, **fields):
        self.world = ModelWorld(*(nodes or (N1, N2)))
        container = task_spec(runtime=RuntimeKind.DOCKER, image="app:1", **task or {})
        self.spec = ServiceSpec(name="web", task=container, **fields)
        self.world.propose(PutService(spec=self.spec))
        self.world.settle()
        self.id = self.world.view.service_ids["web"]
        self.old = self.live()[0]

    def release(self, **fields):
        spec = evolve(self.spec, task=evolve(self.spec.task, image="app:2"), **fields)
        self.world.propose(PutService(spec=spec))
        self.world.control()

    def live(self):
        return [task for task in self.world.view.tasks_of(self.id) if task.is_live]

    def new(self):
        [task] = [task for task in self.live() if task.id != self.old.id]
        return task

    def report(self, task, state, reason=Reason.NONE):
        self.world.now_ms += 10
        self.world.report(self.world.view.tasks[task.id], state, reason)
        self.world.control()

    def serving(self):
        return [task.revision for task in self.live() if task.is_healthy]

    def fewest_serving(self):
        """Finish the change one step at a time, and return the least number of serving tasks."""
        counts = []
        for _ in range(200):
            self.world.now_ms += 500
            self.world.control()
            counts.append(len(self.serving()))
            for task in self.world.movable()[:1]:
                self.world.step(task)
        assert self.world.view.rollouts[self.id].phase is RolloutPhase.COMPLETED
        return min(counts)


@pytest.mark.parametrize("task", [{}, {"mounts": DATA}])
def test_the_old_task_stops_after_the_fetch_and_before_the_start(task):
    web = Web(task=task)
    web.release()
    web.report(web.new(), TaskState.PREPARING)
    assert (web.new().desired, web.serving()) == (DesiredState.FETCHED, [1])
    web.report(web.new(), TaskState.READY)
    assert (web.new().desired, web.serving()) == (DesiredState.READY, [])
    web.report(web.old, TaskState.SHUTDOWN)
    assert web.new().desired is DesiredState.RUNNING


@pytest.mark.parametrize("update", [UpdatePolicy(), PREFERRING])
def test_a_failed_release_leaves_the_old_version_serving_even_after_its_crash(update):
    web = Web(update=update)
    web.release()
    web.report(web.new(), TaskState.REJECTED, Reason.IMAGE_NOT_FOUND)
    web.world.settle()
    assert web.world.view.rollouts[web.id].phase is RolloutPhase.PAUSED
    assert web.live() == [web.old]
    web.report(web.old, TaskState.FAILED, Reason.VANISHED)
    web.world.settle()
    assert web.serving() == [1]


def test_a_pause_calls_the_handover_off():
    web = Web()
    web.release()
    web.world.propose(PauseRollout(service_id=web.id))
    web.world.settle()
    assert web.live() == [web.old]


def test_a_drain_waits_for_the_image_on_the_other_node():
    web = Web()
    web.world.propose(UpdateNode(node_id=web.old.node_id, availability=Availability.DRAIN))
    web.world.control()
    web.report(web.new(), TaskState.REJECTED, Reason.PULL_FAILED)
    assert web.old in web.live()
    web.world.settle()
    assert [task.id for task in web.live()] == [web.new().id]
    assert web.new().node_id != web.old.node_id


def test_a_successor_on_a_lost_node_is_replaced_by_one_that_takes_the_old_port():
    web = Web(task={"ports": (Port(target=80, published=80, is_ingress=False),)})
    web.world.propose(UpdateNode(node_id=web.old.node_id, availability=Availability.PAUSE))
    web.release()
    web.world.propose(UpdateNode(node_id=web.old.node_id, availability=Availability.ACTIVE))
    web.world.kill(web.world.view.nodes[web.new().node_id])
    for _ in range(60):
        web.world.now_ms += 1_000
        web.world.control()
        for task in web.world.movable():
            web.world.step(task)
    assert [(task.revision, task.node_id) for task in web.live()] == [(2, web.old.node_id)]


def test_without_a_health_check_the_only_old_task_has_the_traffic_during_monitor():
    web = Web(update=PREFERRING, task={"ports": (Port(target=80, published=80, is_ingress=True),)})

    def reached():
        view = web.world.view
        endpoints = filter(None, (endpoint_of(view, task) for task in view.tasks_of(web.id)))
        return [view.tasks[endpoint.task_id].revision for endpoint in chosen(endpoints)]

    web.release()
    web.report(web.new(), TaskState.RUNNING)
    for waited_ms, revisions in ((0, [1]), (4_900, [1]), (100, [2])):
        web.world.now_ms += waited_ms
        web.world.control()
        assert reached() == revisions


def test_one_replica_is_released_without_a_gap():
    web = Web(N1, update=PREFERRING)
    web.release()
    assert web.fewest_serving() == 1


@pytest.mark.parametrize(
    "task", [{"mounts": DATA}, {"placement": Placement(max_replicas_per_node=1)}]
)
def test_the_preference_gives_way_to_data_and_to_a_lack_of_capacity(task):
    web = Web(N1, update=PREFERRING, task=task)
    web.release()
    assert web.new().desired is DesiredState.FETCHED
    assert web.fewest_serving() == 0


@pytest.mark.parametrize("parallelism", [0, 1, 3])
def test_a_release_that_adds_replicas_keeps_one_serving(parallelism):
    web = Web(update=UpdatePolicy(parallelism=parallelism))
    web.release(replicas=3)
    assert [task.slot for task in web.live()] == [1, 2, 3]
    assert web.fewest_serving() == 1
    assert web.serving() == [2, 2, 2]


def test_slots_that_are_renewed_together_stay_spread():
    web = Web(N1, N2, node("n3"), replicas=6, update=UpdatePolicy(parallelism=0))
    web.release()
    web.world.settle()
    assert sorted(task.node_id for task in web.live()) == sorted(2 * list(web.world.view.nodes))


def test_a_service_that_never_restarts_is_released_after_a_pause():
    web = Web(task={"restart": RestartPolicy(condition=RestartCondition.NONE)})
    web.release()
    web.world.propose(PauseRollout(service_id=web.id))
    web.world.settle()
    web.world.propose(ResumeRollout(service_id=web.id))
    web.world.settle()
    assert web.serving() == [2]


@pytest.mark.parametrize("reason", [Reason.VOLUME_TRANSFER, Reason.PREEMPTED])
def test_a_backup_or_a_preemption_does_not_bring_in_the_failed_release(reason):
    web = Web(task={"mounts": DATA})
    web.release()
    web.report(web.new(), TaskState.REJECTED, Reason.IMAGE_NOT_FOUND)
    web.world.propose(SetDesired(task_id=web.old.id, desired=DesiredState.SHUTDOWN, reason=reason))
    web.world.settle()
    assert web.serving() == [1]


def test_a_fetch_that_outlasts_the_progress_deadline_pauses_the_rollout_for_good():
    web = Web(update=UpdatePolicy(progress_deadline_s=60))
    web.release()
    web.report(web.new(), TaskState.PREPARING)
    web.world.now_ms += 61_000
    web.world.settle()
    assert web.world.view.rollouts[web.id].phase is RolloutPhase.PAUSED
    assert web.live() == [web.old]


def test_the_preference_gives_way_to_a_sidecar():
    """The sidecar stays with the old task, so the new one would get traffic without it."""
    web = Web(update=PREFERRING)
    sidecar = task_spec(runtime=RuntimeKind.DOCKER, image="side:1", network_service="web")
    side = ServiceSpec(name="side", task=sidecar, depends_on=(Dependency(service="web"),))
    web.world.propose(PutService(spec=side))
    web.world.settle()
    web.release()
    assert web.new().desired is DesiredState.FETCHED


def test_a_global_service_wants_one_task_a_node_during_a_handover():
    web = Web(mode=Mode.GLOBAL)
    web.release()
    view = web.world.view
    assert len(web.live()) == 3
    assert replicas_of(view, view.services[web.id], view.tasks_of(web.id)) == (2, 2, 2)
