"""A pool keeps nodes that hold something, and hosts that may only be cut off."""

import pytest
from attrs import evolve

from meshswarm.control.nodes.states import forgettable
from meshswarm.errors import Conflict, Invalid
from meshswarm.features.pools.decide.provider_answers import TOGETHER_MS
from meshswarm.features.pools.decide.steps import DRAIN_MS, decide_pool
from meshswarm.ids import JobId
from meshswarm.model.image import Blob, Manifest
from meshswarm.model.job import Job, JobSpec
from meshswarm.model.node import NodeState
from meshswarm.model.node_pool import PoolPhase
from meshswarm.model.service import Mode, RestartCondition, RestartPolicy
from meshswarm.model.task import Reason, TaskState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.model.volume_transfer import TransferKind, TransferPhase, VolumeTransfer
from meshswarm.store.commands import PutService, RemoveService, SetNodeState
from meshswarm.store.topics.images import PutImage
from meshswarm.store.topics.pools import StepPool
from tests.support.builders import node, service_spec
from tests.support.pool_world import IDLE_MS, JOIN_MS, World, constrained, draining, fall, grown

DAY_MS = 86_400_000
MANIFEST = Manifest(config=Blob("sha256:" + "a" * 64, 1), layers=(), platform="linux/amd64")


def idle(nodes=1):
    """A pool whose nodes are empty, and have just begun to be idle."""
    world = grown(2 + 2 * nodes)
    world.scale(0)
    world.look()
    return world


def note(world, after_ms=0, number=0):
    name = world.names[number]
    return world.look(after_ms=after_ms).notes[name]


def step_to(world, phase):
    """The step of a leader that has not seen the latest changes."""
    first, *others = world.pool.state.nodes
    state = evolve(world.pool.state, nodes=(evolve(first, phase=phase), *others))
    return StepPool(name="p", version=world.pool.version, state=state)


# --- what a node holds --------------------------------------------------------------------------


def transfer(world, source, target, phase=TransferPhase.COPYING):
    row = VolumeTransfer(
        id="t",
        kind=TransferKind.MOVE,
        names=("data",),
        source=node(source).id,
        target=node(target).id,
        phase=phase,
        advanced_at_ms=world.now_ms,
    )
    world.view = evolve(world.view, volume_transfers=world.view.volume_transfers.set("t", row))


def backup_spec(**fields):
    spec = service_spec("save", mode=Mode.REPLICATED_JOB)
    return evolve(spec, backup=BackupSpec(volume="data", **fields))


def schedule(world, **fields):
    job = Job(
        id=JobId("j"), spec=JobSpec(name="save", service=backup_spec(**fields)), fired_until_ms=0
    )
    world.view = evolve(world.view, jobs=world.view.jobs.set(job.id, job))


def push(world, *names):
    world.do(PutImage(manifest=MANIFEST, nodes=tuple(node(name).id for name in names)))


HOLDS = {
    "source": (lambda world, name: transfer(world, name, "m"), "takes part in a transfer"),
    "target": (lambda world, name: transfer(world, "m", name), "takes part in a transfer"),
    "to": (lambda world, name: schedule(world, to=name), "keeps the backups of data"),
    "node": (lambda world, name: schedule(world, node=name), "keeps the backups of data"),
    "from": (lambda world, name: schedule(world, node=name, to="m"), "are made from it"),
    "run": (
        lambda world, name: world.do(PutService(spec=backup_spec(to=name))),
        "keeps the backups of data",
    ),
    "image": (push, "no other node that is up has the image sha256:"),
}


@pytest.mark.parametrize("what", HOLDS)
def test_a_node_that_holds_something_stays_when_it_is_idle_or_down(what):
    world, (hold, why) = idle(), HOLDS[what]
    hold(world, name := world.names[0])
    assert why in note(world, IDLE_MS)
    with pytest.raises(Conflict, match=why):
        world.do(step_to(world, PoolPhase.DRAINING))
    world.do(SetNodeState(node_id=node(name).id, state=NodeState.DOWN, message=""))
    assert why in note(world, 2 * DAY_MS)
    with pytest.raises(Conflict, match=why):
        world.do(step_to(world, PoolPhase.REMOVING))


@pytest.mark.parametrize("what", HOLDS)
def test_a_drain_ends_when_the_node_gets_something_to_hold(what):
    world, (hold, why) = draining(), HOLDS[what]
    hold(world, world.names[0])
    assert why in note(world)
    assert ["running"] == world.phases


def test_a_finished_transfer_backups_elsewhere_and_a_second_copy_keep_no_node():
    world = idle()
    transfer(world, world.names[0], "m", TransferPhase.DONE)
    schedule(world, to="m")
    push(world, world.names[0], "m")
    world.look(after_ms=IDLE_MS)
    assert ["removing"] == world.phases


def test_a_copy_of_an_image_on_a_dead_node_does_not_count():
    world = idle()
    world.register("other")
    push(world, world.names[0], "other")
    fall(world, "other")
    assert note(world, IDLE_MS).startswith("no other node that is up has the image")


def test_of_two_idle_nodes_with_an_image_one_stays():
    world = idle(2)
    push(world, *world.names)
    world.look(after_ms=IDLE_MS)
    assert ["removing", "running"] == sorted(world.phases)


@pytest.mark.parametrize("mode", [Mode.REPLICATED_JOB, Mode.GLOBAL_JOB])
def test_a_node_stays_until_its_job_is_complete_even_if_the_job_came_after_the_decision(mode):
    world = idle()
    late = decide_pool(world.view, world.pool, world.now_ms + IDLE_MS).step
    world.serve(1, "sum", mode=mode, constraints=constrained("p"))
    with pytest.raises(Conflict, match="it runs the job sum"):
        world.do(late)
    assert "it runs the job sum" == note(world, IDLE_MS)
    (task,) = (task for task in world.view.tasks.values() if task.service_name == "sum")
    world.report(task, TaskState.COMPLETE, Reason.COMPLETED)
    world.settle()
    assert "idle for 0 s of 60 s" == note(world)


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"max_unavailable": 0, "stop_after_s": 10}, "it may neither be missing"),
        ({"restart": RestartPolicy(condition=RestartCondition.NONE)}, "nothing would replace it"),
    ],
)
def test_a_node_stays_for_a_task_that_may_not_move(fields, why):
    world = grown(3, **fields)
    world.register("big", cpus=8)
    world.settle()
    world.look()
    assert f"stays: {why}" in note(world, IDLE_MS)


def test_a_task_whose_successor_never_works_keeps_running_and_keeps_its_node():
    world = draining(max_unavailable=0)
    world.control()
    world.look(after_ms=DRAIN_MS)
    world.control()
    assert ["running"] == world.phases
    (task,) = world.view.tasks_on(node(world.names[0]).id)
    assert (True, True) == (task.is_live, task.is_healthy)


@pytest.mark.parametrize(("kind", "source"), [(MountKind.VOLUME, "data"), (MountKind.BIND, "/srv")])
def test_the_data_of_a_removed_service_keeps_its_node(kind, source):
    mount = Mount(kind=kind, source=source, target="/data")
    world = grown(1, constraints=constrained("p"), mounts=(mount,))
    world.do(RemoveService(service_id=world.view.service_ids["web"]))
    world.settle()
    world.look()
    assert "it holds the volume data of web" == note(world, IDLE_MS)


# --- nodes that are down ------------------------------------------------------------------------


def test_a_dead_node_is_replaced_at_once_and_its_host_is_removed_after_a_day():
    world = grown()
    fall(world, world.names[0])
    world.provide()
    assert "it is down, and is removed in 1 s" == note(world, DAY_MS - 1_000)
    assert ["running", "running"] == world.phases
    world.look(after_ms=1_000)
    assert ["removing", "running"] == world.phases


def test_with_never_a_dead_host_stays_and_a_full_pool_says_that_it_counts():
    world = grown()
    world.declare(remove_down_ms=None, max_nodes=1)
    fall(world, name := world.names[0])
    assert f"it is down; `meshswarm node rm {name}` deletes its host" == note(world, 90 * DAY_MS)
    assert world.look().why.endswith(f"maximum of 1, counting hosts that are down: {name}")
    assert [] == list(forgettable(world.view, 1, world.now_ms))
    with pytest.raises(Invalid, match="--remove-down"):
        world.declare(remove_down_ms=0)


def test_nodes_that_fell_together_stay_and_go_on_when_the_partition_heals():
    world = grown(6)
    fall(world, *(names := world.names))
    world.provide()
    assert f"may only be cut off: {names[1]} went down with it" in note(world, 9 * DAY_MS)
    world.dead_since.clear()
    world.settle()
    world.look()
    assert ["running"] * 3 == world.phases
    assert {NodeState.READY} == {node.state for node in world.view.nodes.values()}


def test_a_node_has_time_to_follow_the_first_one_that_returns():
    world = grown(6)
    fall(world, *(names := world.names))
    world.provide()
    world.look(after_ms=9 * DAY_MS)
    del world.dead_since[node(names[1]).id]
    world.settle()
    assert "it is down, and is removed in 2 min" == note(world)
    assert "it is down, and is removed in 1 s" == note(world, JOIN_MS - 1_000)
    world.look(after_ms=1_000)
    assert "removing" == world.phases[0]


def test_no_host_goes_while_half_of_the_pool_is_down():
    world = grown(8)
    fall(world, world.names[0])
    world.now_ms += 2 * TOGETHER_MS
    fall(world, world.names[1])
    assert "2 of the pool's 3 nodes are down" in note(world, 2 * DAY_MS)


def test_no_host_goes_during_a_mass_outage():
    world = grown()
    for name in "abc":
        world.register(name)
    fall(world, world.names[0])
    world.now_ms += DAY_MS
    fall(world, *"abc")
    assert "the cluster has a mass outage" in note(world)


def test_no_dead_host_goes_while_the_provider_fails_or_right_after_an_election():
    world = idle()
    fall(world, world.names[0])
    world.look(world.listed(error="no answer"))
    assert note(world, DAY_MS).endswith("no node is given up while the provider fails")
    answers = [world.listed(*world.names)]
    for leading_ms, phase in ((JOIN_MS - 1, PoolPhase.RUNNING), (JOIN_MS, PoolPhase.REMOVING)):
        step = decide_pool(world.view, world.pool, world.now_ms, answers, leading_ms).step
        assert [phase] == [node.phase for node in step.state.nodes]


def test_a_dead_host_stays_while_it_may_run_a_task_that_must_not_run_twice():
    world = World(max_nodes=1, remove_down_ms=1)
    world.serve(3, stop_after_s=600)
    world.provide()
    fall(world, world.names[0])
    assert note(world, JOIN_MS).endswith("it may still run web, which must not run twice")


@pytest.mark.parametrize("state", [NodeState.READY, NodeState.UNSTABLE, NodeState.SUSPECT])
def test_a_node_that_returns_between_decision_and_proposal_stays(state):
    world = idle()
    fall(world, name := world.names[0])
    late = decide_pool(world.view, world.pool, world.now_ms + DAY_MS).step
    world.do(SetNodeState(node_id=node(name).id, state=state, message=""))
    with pytest.raises(Conflict, match=f"is {state.value}, and not drained"):
        world.do(late)


@pytest.mark.parametrize("what", ["backup", "image", "job", "unstable"])
def test_the_store_still_applies_the_steps_that_earlier_leaders_have_logged(what):
    world = idle()
    name, phase = world.names[0], PoolPhase.DRAINING
    if what == "backup":
        schedule(world, node=name)
    elif what == "image":
        world.register("other")
        push(world, name, "other")
        fall(world, "other")
    elif what == "job":
        world.serve(1, "sum", mode=Mode.REPLICATED_JOB, constraints=constrained("p"))
    else:
        world.do(SetNodeState(node_id=node(name).id, state=NodeState.UNSTABLE, message=""))
        phase = PoolPhase.REMOVING
    assert world.propose(step_to(world, phase)).error is None
    assert [phase.value] == world.phases
