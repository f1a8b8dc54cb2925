"""A pass only counts finished slots, and decides as if it had looked at each of them."""

from contextlib import contextmanager
from unittest.mock import patch

from attrs import evolve
from hypothesis import example, given
from hypothesis import strategies as st

from meshswarm.control.jobs import runs as job_runs
from meshswarm.control.scheduling.score import RECENT_MS, recent_failures
from meshswarm.control.services.scale_down import FinishedSlots
from meshswarm.control.services.slots import Slot, slots_of
from meshswarm.model.node import Availability
from meshswarm.model.rollout import FailureAction, UpdatePolicy
from meshswarm.model.service import Mode, RestartCondition, RestartPolicy
from meshswarm.model.task import DesiredState, TaskState
from meshswarm.store.commands import PutService, UpdateNode
from tests.support.builders import NOW_MS, node, service, service_spec, task, view
from tests.support.model_world import ModelWorld

NODES = [node("n1"), node("n2")]
ONCE = RestartPolicy(condition=RestartCondition.NONE)

specs = st.builds(
    service_spec,
    st.just("batch"),
    replicas=st.integers(1, 4),
    environment=st.sampled_from([{"CONTENT": "a"}, {"CONTENT": "b"}]),
    restart=st.builds(
        RestartPolicy, condition=st.sampled_from(RestartCondition), max_attempts=st.just(1)
    ),
    update=st.builds(
        UpdatePolicy,
        parallelism=st.integers(0, 2),
        failure_action=st.sampled_from(FailureAction),
        max_failure_ratio=st.sampled_from([0.0, 0.5]),
    ),
)
ends = st.lists(st.sampled_from([TaskState.COMPLETE, TaskState.FAILED, TaskState.RUNNING]))
rounds = st.tuples(st.none() | specs, st.sampled_from(Availability), ends)


def _once(content, replicas):
    return service_spec("batch", replicas=replicas, environment={"CONTENT": content}, restart=ONCE)


def _tally_of_all(state, job):
    slots = {slot.number: slot for slot in slots_of(state.view.tasks_of(job.id))}
    wanted = [slots.get(n, Slot(number=n)) for n in range(1, job.spec.replicas + 1)]
    return job_runs.tally_of(state.view, job, wanted)


@contextmanager
def _looking_at_each_slot():
    with (
        patch.object(FinishedSlots, "add", return_value=False),
        patch.object(job_runs, "_numbered_tally", _tally_of_all),
    ):
        yield


def _lived_through(mode, at_once, first, later):
    """Return the view after each round: a deploy, a change of a node, and some ends of tasks."""
    world, views = ModelWorld(*NODES), []
    for spec, availability, states in [(first, Availability.ACTIVE, []), *later]:
        if spec is not None:
            spec = evolve(spec, mode=mode, max_concurrent=at_once if mode.is_job else 0)
            assert world.propose(PutService(spec=spec)).error is None
        world.propose(UpdateNode(node_id=NODES[0].id, availability=availability))
        world.control()
        rows = [row for _, row in sorted(world.view.tasks.items()) if row.node_id is not None]
        open_rows = [row for row in rows if not row.status.state.is_terminal]
        for row, state in zip(open_rows, states, strict=False):
            if row.desired is DesiredState.RUNNING:
                world.report(row, state)
            elif row.desired > DesiredState.RUNNING:  # it may end by itself before it is stopped
                world.report(row, TaskState.SHUTDOWN if state is TaskState.RUNNING else state)
        world.now_ms += 3_000
        world.control()
        views.append(world.view)
    return views


@given(
    mode=st.sampled_from([Mode.REPLICATED, Mode.REPLICATED_JOB]),
    at_once=st.integers(0, 2),
    first=specs,
    later=st.lists(rounds, min_size=3, max_size=10),
)
@example(  # the only failed slot is removed, beside one that has completed
    mode=Mode.REPLICATED,
    at_once=0,
    first=_once("a", 1),
    later=[
        (None, Availability.ACTIVE, [TaskState.COMPLETE]),
        (_once("b", 1), Availability.ACTIVE, []),
        (_once("b", 2), Availability.ACTIVE, [TaskState.FAILED, TaskState.COMPLETE]),
        (_once("b", 1), Availability.ACTIVE, []),
    ],
)
def test_counting_finished_slots_alters_no_decision(mode, at_once, first, later):
    with _looking_at_each_slot():
        expected = _lived_through(mode, at_once, first, later)
    assert _lived_through(mode, at_once, first, later) == expected


def test_failures_in_finished_slots_count_against_their_node_while_they_are_recent():
    batch = service("batch", replicas=3, restart=ONCE)
    rows = [
        evolve(task(batch, slot, NODES[0], TaskState.FAILED), created_at_ms=NOW_MS + slot)
        for slot in (1, 2, 3)
    ]
    finished = FinishedSlots()
    assert all(finished.add(view(NODES, [batch], rows), [row]) for row in rows)
    for later_ms, count in ((0, 3), (1, 2), (3, 0)):
        now_ms = NOW_MS + RECENT_MS + later_ms
        assert finished.recent_failures(1, now_ms)[NODES[0].id] == count
        assert recent_failures(rows, 1, now_ms)[NODES[0].id] == count
    finished.discard(2)
    assert finished.recent_failures(1, NOW_MS) == {NODES[0].id: 2}
    assert not finished.recent_failures(2, NOW_MS)


def test_a_complete_job_that_becomes_a_service_is_started_again():
    world, spec = ModelWorld(*NODES), service_spec("batch", mode=Mode.REPLICATED_JOB)
    world.propose(PutService(spec=spec))
    world.settle()
    world.report(*world.view.tasks.values(), TaskState.COMPLETE)
    world.settle()
    world.propose(PutService(spec=evolve(spec, mode=Mode.REPLICATED)))
    world.settle()
    assert len(world.healthy(world.view.service_named("batch"))) == 1


def test_a_global_service_that_becomes_a_job_fills_only_numbered_slots():
    world, spec = ModelWorld(*NODES), service_spec("batch", mode=Mode.GLOBAL)
    world.propose(PutService(spec=spec))
    world.settle()
    world.propose(PutService(spec=evolve(spec, mode=Mode.REPLICATED_JOB, replicas=3)))
    world.control()
    assert sorted(row.slot for row in world.view.tasks.values() if row.is_live) == [1, 2, 3]
