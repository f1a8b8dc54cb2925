"""An engine learns after a container's end that the kernel killed it for want of memory."""

from pathlib import Path

import pytest

from meshswarm.model.task import Reason, TaskState
from tests.agent.engine_node import Node, wanted
from tests.support.fake_engine import FakeEngine

FIRST = "demo_web.1.t1"


async def test_running_out_of_memory_is_said_though_the_engine_learns_it_late(
    engine: FakeEngine, tmp_path: Path
) -> None:
    async with Node(engine, tmp_path).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
        asked = engine.count(f"GET /containers/{engine.containers[FIRST].id}/json")
        engine.containers[FIRST].end(137)
        await node.until(
            lambda: asked < engine.count(f"GET /containers/{engine.containers[FIRST].id}/json")
        )
        engine.containers[FIRST].out_of_memory = True
        await node.says(TaskState.FAILED, Reason.OUT_OF_MEMORY)


async def test_a_container_that_was_killed_by_hand_has_not_run_out_of_memory(
    engine: FakeEngine, tmp_path: Path
) -> None:
    async with Node(engine, tmp_path).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
        engine.containers[FIRST].end(137)
        await node.says(TaskState.FAILED, Reason.SIGNALLED)


@pytest.mark.parametrize("code", [0, 1, 143])
async def test_a_container_that_ended_with_its_engine_was_stopped(
    engine: FakeEngine, tmp_path: Path, code: int
) -> None:
    async with Node(engine, tmp_path).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
        engine.stop()
        engine.containers[FIRST].end(code)
        engine.forget_events()
        engine.start()
        await node.says(TaskState.FAILED, Reason.STOPPED)


async def test_a_process_that_was_killed_long_ago_does_not_hide_a_power_cut(
    engine: FakeEngine, tmp_path: Path
) -> None:
    async with Node(engine, tmp_path).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
        engine.containers[FIRST].out_of_memory = True
        engine.stop()
        engine.containers[FIRST].end(255)
        engine.forget_events()
        engine.start()
        await node.says(TaskState.FAILED, Reason.STOPPED)


async def test_a_task_that_outlived_a_killed_process_ends_with_its_own_code(
    engine: FakeEngine, tmp_path: Path
) -> None:
    async with Node(engine, tmp_path).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
        engine.containers[FIRST].out_of_memory = True
        engine.containers[FIRST].end(3)
        status = await node.says(TaskState.FAILED, Reason.EXITED)
        assert status.message.startswith("exit code 3 (earlier, one of its processes ran out of")
