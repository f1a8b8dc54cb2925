"""Finished jobs and migrations do not run again when their node is removed."""

import pytest
from attrs import evolve

from meshswarm.actions.nodes.members import removal_of
from meshswarm.ids import node_id_of
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.node_pool import PoolPhase
from meshswarm.model.service import Mode, RestartCondition, RestartPolicy
from meshswarm.model.task import DesiredState, TaskState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.commands import CreateTask, SetDesired
from meshswarm.store.feed import delta_of, follow
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.members import BeginAnew, FinishRemoval, NewMember
from meshswarm.store.topics.nodes import ForgetNode
from meshswarm.store.topics.pools import StepPool
from meshswarm.store.view import Table
from tests.support.builders import commit, node, service, task, view
from tests.support.deciding import decided, of_kind
from tests.support.pool_world import grown

STAYING, GONE = node("n1"), node("n2", role=NodeRole.WORKER, state=NodeState.DOWN)
ONCE = RestartPolicy(condition=RestartCondition.NONE)
RETRIED = RestartPolicy(condition=RestartCondition.ON_FAILURE)
DATA = (Mount(kind=MountKind.VOLUME, source="data", target="/data"),)
JOB = Mode.REPLICATED_JOB


def having(state, **fields):
    work = service("work", **fields)
    return view([STAYING, GONE], [work], [task(work, 1, GONE, state, ran_ms=10)])


@pytest.mark.parametrize("is_member", [True, False])
@pytest.mark.parametrize(
    ("fields", "state", "runs_again"),
    [
        ({"mode": JOB}, TaskState.COMPLETE, False),
        ({"mode": JOB, "restart": ONCE}, TaskState.FAILED, False),
        ({"mode": JOB, "restart": ONCE}, TaskState.RUNNING, False),
        ({"mode": JOB}, TaskState.RUNNING, True),
        ({"restart": ONCE}, TaskState.COMPLETE, False),
        ({"restart": ONCE}, TaskState.FAILED, True),
        ({"restart": ONCE, "mounts": DATA}, TaskState.COMPLETE, True),
        ({"mode": JOB, "mounts": DATA}, TaskState.COMPLETE, False),
        ({"restart": RETRIED}, TaskState.COMPLETE, False),
        ({"restart": RETRIED}, TaskState.FAILED, True),
        ({"restart": ONCE}, TaskState.RUNNING, True),
        ({}, TaskState.COMPLETE, True),
    ],
)
def test_only_unfinished_work_starts_elsewhere(fields, state, runs_again, is_member):
    before = having(state, **fields)
    if is_member:
        member = Member(id=GONE.id, name=GONE.name, role=MemberRole.WORKER, public_key=b"")
        before = evolve(before, members=Map({GONE.id: member}))

    after = commit(before, removal_of(before, GONE.id, force=False)).view

    assert ([STAYING.id], []) == (list(after.nodes), after.tasks_on(GONE.id))
    assert runs_again == bool(of_kind(decided(after), CreateTask))


def test_a_removal_in_an_old_log_still_deletes_all_tasks():
    before = having(TaskState.COMPLETE, mode=JOB)
    assert not commit(before, ForgetNode(node_id=GONE.id)).view.tasks


def test_a_kept_result_reaches_watchers_and_outlasts_a_stop():
    before = having(TaskState.COMPLETE, restart=ONCE)
    after = commit(before, removal_of(before, GONE.id, force=False)).view
    (key,) = after.tasks

    copy = follow(before, delta_of(after, [(Table.TASKS, key)], frozenset(Table)))
    assert (after.tasks, []) == (copy.tasks, copy.tasks_on(GONE.id))
    stopped = commit(after, SetDesired(task_id=key, desired=DesiredState.SHUTDOWN)).view
    assert TaskState.COMPLETE is stopped.tasks[key].status.state


def after_leaving(before):
    fields = {"role": MemberRole.WORKER, "public_key": b"", "leaves_by_ms": 1}
    before = evolve(before, members=Map({GONE.id: Member(id=GONE.id, name=GONE.name, **fields)}))
    return before, FinishRemoval(node_id=GONE.id)


def in_a_pool(before):
    pool = grown(4).pool
    row = evolve(pool.state.nodes[0], name=GONE.name, node_id=GONE.id)
    pool = evolve(pool, state=evolve(pool.state, nodes=(row,)))
    member = Member(id=GONE.id, name=GONE.name, role=MemberRole.WORKER, public_key=b"")
    before = evolve(before, members=Map({GONE.id: member}), node_pools=Map({pool.name: pool}))
    state = evolve(pool.state, nodes=(evolve(row, phase=PoolPhase.REMOVING),))
    return before, StepPool(name=pool.name, version=pool.version, state=state)


def after_a_restore(before):
    key = b"new".ljust(40, b"x")
    new = NewMember(id=node_id_of(key), name="n1", role=MemberRole.MANAGER, public_key=key)
    return commit(before, BeginAnew(manager=new)).view, ForgetNode(node_id=GONE.id)


@pytest.mark.parametrize("keeps_results", [True, False])
@pytest.mark.parametrize("way", [after_leaving, in_a_pool, after_a_restore])
def test_each_way_out_of_the_cluster_can_keep_a_finished_job(way, keeps_results):
    before, removal = way(having(TaskState.COMPLETE, mode=JOB))
    after = commit(before, evolve(removal, keeps_results=keeps_results)).view
    assert GONE.id not in after.nodes
    assert keeps_results != bool(of_kind(decided(after), CreateTask))
