"""Faults that nobody foresaw: logged with their stack, told where they matter, and contained."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from meshswarm.agent import part_restarts
from meshswarm.agent.part_restarts import keep_up
from meshswarm.agent.probes.runner import ProbeRunner
from meshswarm.agent.runtimes.fake import FakeRuntime
from meshswarm.agent.runtimes.interface import Executed
from meshswarm.agent.task_record import Held, Probed, TaskRecord
from meshswarm.errors import Conflict
from meshswarm.ids import TaskId
from meshswarm.model.probe import CommandCheck, Probe, Probes
from meshswarm.model.task import Health, Reason, TaskState
from tests.agent.assignments import assignment, full, spec
from tests.agent.test_supervisor import T1, Rig
from tests.support.patience import PATIENCE_S

READINESS = Probes(readiness=Probe(check=CommandCheck(argv=("true",)), interval_s=0.01))


@pytest.fixture(autouse=True)
def _no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(part_restarts, "PAUSE_FIRST_S", 0.0)


def failing(*errors: Exception) -> tuple[Callable[[], Awaitable[None]], list[Exception]]:
    """Work that raises these errors one after the other, then returns; and what is left of them."""
    left = list(errors)

    async def work() -> None:
        if left:
            raise left.pop(0)

    return work, left


async def test_a_part_that_fails_begins_again_and_its_stack_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    reported: list[Exception] = []
    first, second = KeyError("t1"), ExceptionGroup("two", [ValueError("x")])
    work, left = failing(first, second)
    await keep_up("the part", work, fatal=(Conflict,), on_fault=reported.append)
    assert ([], [first, second]) == (left, reported)
    assert [logging.ERROR, logging.ERROR] == [record.levelno for record in caplog.records]
    assert "Traceback" in caplog.text


async def test_what_must_end_the_node_is_raised_however_deep() -> None:
    for error in (Conflict("no"), ExceptionGroup("", [ExceptionGroup("", [Conflict("no")])])):
        work, _ = failing(error)
        with pytest.raises((Conflict, ExceptionGroup)):
            await keep_up("the part", work, fatal=(Conflict,))


async def test_a_part_that_is_cancelled_ends_even_if_it_fails_at_that() -> None:
    async def fail_when_cancelled() -> None:
        async def fail() -> None:
            try:
                await asyncio.Event().wait()
            finally:
                raise KeyError("t1")

        async with asyncio.TaskGroup() as group:
            group.create_task(fail())
            await asyncio.Event().wait()

    async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as group:
        part = group.create_task(keep_up("the part", fail_when_cancelled))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        part.cancel()
    assert part.cancelled()


async def test_a_task_may_end_in_the_moment_in_which_its_check_does() -> None:
    """The check's coroutine runs once more before it learns that it was cancelled."""

    class Slow(FakeRuntime):
        async def execute(self, task_id: TaskId, argv: object, timeout_s: float) -> Executed:
            checks.append(asyncio.get_running_loop().create_future())
            return Executed(code=await checks[-1], output="")

    checks: list[asyncio.Future[int]] = []
    said: list[Probed] = []
    fake, probed = Slow(lambda: 1_000), assignment(runs=spec(probes=READINESS))
    await fake.prepare(probed)
    prober = ProbeRunner({fake.kind: fake}, lambda _, probed: said.append(probed))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(prober.run())
        prober.look(TaskRecord(task_id=T1, assignment=probed, held=await fake.start(T1)))
        async with asyncio.timeout(PATIENCE_S):
            while not checks:  # noqa: ASYNC110 -- nothing is left to wait for but the loop
                await asyncio.sleep(0)
        checks[0].set_result(0)
        prober.look(TaskRecord(task_id=T1))
        for _ in range(10):
            await asyncio.sleep(0)
        assert not running.done()
        running.cancel()
    assert [Health.STARTING] == [probed.readiness.health for probed in said]


async def test_a_fault_in_a_step_is_the_reason_of_its_task(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    class Broken(FakeRuntime):
        async def start(self, task_id: TaskId) -> Held:
            if task_id == T1:
                raise KeyError(task_id)
            return await super().start(task_id)

    async with Rig(tmp_path, Broken(lambda: 1_000)).running() as rig:
        rig.supervisor.assign(full(assignment(), assignment("t2", slot=2)))
        rejected = await rig.reaches(TaskState.REJECTED)
        assert Reason.START_FAILED is rejected.reason
        assert "its node's agent failed: KeyError: 't1' (see the node's log)" == rejected.message
        assert "Traceback" in caplog.text
        await rig.reaches(TaskState.RUNNING, TaskId("t2"))


async def test_a_fault_between_the_steps_is_told_and_the_task_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from meshswarm.agent import plan

    faults = [KeyError("t1"), KeyError("t1")]
    real = plan.next_step

    def next_step(*arguments: object) -> object:
        if faults:
            raise faults.pop()
        return real(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(plan, "next_step", next_step)
    async with Rig(tmp_path).running() as rig:
        rig.supervisor.assign(full(assignment()))
        running = await rig.reaches(TaskState.RUNNING)
        assert "" == running.message
        assert any("KeyError" in status.message for _, status in rig.said)


async def test_a_check_that_the_agent_fails_at_ends_nothing_that_runs(tmp_path: Path) -> None:
    class Broken(FakeRuntime):
        async def execute(self, task_id: TaskId, argv: object, timeout_s: float) -> Executed:
            raise KeyError(task_id)

    probe = Probe(check=CommandCheck(argv=("true",)), interval_s=0.01, failure_threshold=1)
    rig = Rig(tmp_path, Broken(lambda: 1_000))
    prober = ProbeRunner({rig.fake.kind: rig.fake}, rig.supervisor.probed)
    probes = Probes(readiness=probe, liveness=probe)
    async with rig.running(), asyncio.TaskGroup() as group:
        running = group.create_task(prober.run())
        rig.supervisor.assign(full(assignment(runs=spec(probes=probes))))
        await rig.reaches(TaskState.RUNNING)
        prober.look(rig.supervisor.records[T1])
        await rig.until(lambda: rig.said[-1][1].health is Health.NOT_READY)
        assert "KeyError" in rig.said[-1][1].message
        assert 0 == rig.count("stop")
        running.cancel()


async def test_a_part_begins_again_if_a_task_fails_while_its_group_waits() -> None:
    """Such a group cancels its task to wake it, which is no request to end the part."""
    work, left = failing(KeyError("t1"), KeyError("t2"))

    async def in_group() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(work())

    async with asyncio.TaskGroup() as group:
        part = group.create_task(keep_up("the part", in_group))
    assert (False, []) == (part.cancelled(), left)
