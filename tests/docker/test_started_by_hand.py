"""`docker restart` and `docker start` on our containers: two of one slot never run together."""

import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshswarm.agent.runtimes.docker import runtime
from meshswarm.ids import TaskId
from meshswarm.model.task import Reason, TaskState
from meshswarm.store.assignments import Assignment
from tests.agent.assignments import upsert
from tests.agent.engine_node import T1, T2, Node, wanted
from tests.support.fake_engine import Container, FakeEngine

FIRST, SECOND = "demo_web.1.t1", "demo_web.1.t2"


@pytest.fixture(autouse=True)
def _impatience(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runtime, "RELIST_S", 0.2)


@pytest.fixture
def memory() -> Iterator[Path]:
    """A folder in memory, where permits can be."""
    path = Path(tempfile.mkdtemp(prefix="meshswarm-test-", dir="/dev/shm"))
    yield path
    shutil.rmtree(path)


def successor() -> Assignment:
    return wanted("t2", slot=1, fencing=2)


def is_over(container: Container) -> bool:
    return container.state == "exited"


async def test_an_ended_container_cannot_be_started_by_hand(
    engine: FakeEngine, memory: Path
) -> None:
    async with Node(engine, memory).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
        engine.containers[FIRST].end(1)
        await node.says(TaskState.FAILED, Reason.EXITED)
        with pytest.raises(RuntimeError, match="may-start"):
            engine.containers[FIRST].start_by_hand()
        node.supervisor.assign(upsert(successor()))
        await node.says(TaskState.RUNNING, task_id=T2)
        with pytest.raises(RuntimeError, match="may-start"):
            engine.containers[FIRST].start_by_hand()
    assert 1 == engine.count("DELETE /containers/.*"), "the one that tried permits"
    assert [] == engine.left


async def test_a_restart_that_nobody_saw_leaves_the_task_alone(
    engine: FakeEngine, memory: Path
) -> None:
    async with Node(engine, memory).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
    engine.containers[FIRST].end(143)
    engine.containers[FIRST].start_by_hand()
    async with Node(engine, memory).running(wanted(state=TaskState.RUNNING)) as node:
        await node.until(lambda: node.runtime.board.look(T1))
        status = node.supervisor.records[T1].status
        assert TaskState.RUNNING is status.state
    assert "running" == engine.containers[FIRST].state


@pytest.mark.parametrize("has_permits", [True, False])
async def test_what_was_restarted_meanwhile_ends_before_its_successor_starts(
    engine: FakeEngine, memory: Path, tmp_path: Path, has_permits: bool
) -> None:
    """The engine was about to start it when its end was seen, and no event tells of that yet."""
    async with Node(engine, memory if has_permits else tmp_path).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
        engine.containers[FIRST].end(143)
        await node.says(TaskState.FAILED, Reason.SIGNALLED)
        engine.cut_events()
        engine.hang("GET", "/events(?!.*until)")  # past events are told
        engine.containers[FIRST].start()
        node.supervisor.assign(upsert(successor()))
        await node.says(TaskState.RUNNING, task_id=T2)
        assert is_over(engine.containers[FIRST])
        assert [] == engine.containers[SECOND].beside


async def test_an_agent_that_begins_looks_before_it_starts_anything(
    engine: FakeEngine, tmp_path: Path
) -> None:
    async with Node(engine, tmp_path).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
        engine.containers[FIRST].end(1)
        await node.says(TaskState.FAILED, Reason.EXITED)
    engine.containers[FIRST].start()
    ended = wanted(state=TaskState.FAILED)
    async with Node(engine, tmp_path).running(ended, successor()) as node:
        await node.says(TaskState.RUNNING, task_id=T2)
        assert [] == engine.containers[SECOND].beside


async def test_what_is_started_beside_its_successor_is_killed_at_once(
    engine: FakeEngine, tmp_path: Path
) -> None:
    """Where no permit can be had: it has no time to write what its successor writes."""
    async with Node(engine, tmp_path).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
        engine.containers[FIRST].end(1)
        await node.says(TaskState.FAILED, Reason.EXITED)
        node.supervisor.assign(upsert(successor()))
        await node.says(TaskState.RUNNING, task_id=T2)
        engine.containers[FIRST].start_by_hand()
        await node.until(lambda: is_over(engine.containers[FIRST]))
        assert ["SIGKILL"] == engine.containers[FIRST].signals
        assert "running" == engine.containers[SECOND].state


async def test_a_slot_waits_while_nobody_knows_whether_its_last_container_runs(
    engine: FakeEngine, tmp_path: Path
) -> None:
    async with Node(engine, tmp_path).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
        engine.containers[FIRST].end(1)
        await node.says(TaskState.FAILED, Reason.EXITED)
        engine.fail("GET", f"/containers/{engine.containers[FIRST].id}/json", 500, "server error")
        node.supervisor.assign(upsert(successor()))
        status = await node.says(TaskState.STARTING, Reason.RUNTIME_UNAVAILABLE, T2)
        assert "the same slot has stopped" in status.message
        engine.release()
        await node.says(TaskState.RUNNING, task_id=T2)


async def test_both_tasks_of_a_start_first_step_run(engine: FakeEngine, tmp_path: Path) -> None:
    async with Node(engine, tmp_path).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
        node.supervisor.assign(upsert(successor()))
        await node.says(TaskState.RUNNING, task_id=T2)
        assert [FIRST] == engine.containers[SECOND].beside
        assert TaskId("t1") in node.supervisor.records
        assert "running" == engine.containers[FIRST].state
