"""The watchdog with plain processes, and the obstacles to a fence in the kernel."""

from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.agent.fence import host_fence
from meshswarm.agent.fence.host_fence import HostFence
from meshswarm.agent.fence.renewals import leased_of
from meshswarm.agent.runtimes.procfs import boot_ms
from meshswarm.ids import TaskId
from meshswarm.model.network import NetworkMode
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import TaskState
from tests.agent.assignments import assignment, full, spec
from tests.agent.fence.test_renewals import running as running_record
from tests.agent.probes.probing import running

T1 = TaskId("t1")


async def test_a_process_that_the_agent_no_longer_names_ends_within_a_lease(tmp_path: Path) -> None:
    stubborn = spec("/bin/sh", "-c", "trap '' TERM; sleep 600 & wait", stop_after_s=600.0)
    async with running(tmp_path / "agent") as rig:
        rig.supervisor.assign(full(assignment(runs=stubborn)))
        await rig.until(lambda: any(status.state is TaskState.RUNNING for status in rig.said))
        fence, task = HostFence(tmp_path / "agent", ""), leased_of(rig.supervisor.records[T1], 0)
        assert task is not None
        extended = evolve(task, until_ms=boot_ms() + 600_000, lease_ms=100, grace_s=0)
        assert {} == await fence.hold([extended], ())
        assert not fence.has_cut(T1)
        await HostFence(tmp_path / "agent", "").hold((), ())
        await rig.until(lambda: rig.said[-1].state.is_terminal)
        assert (137, True) == (rig.said[-1].exit_code, fence.has_cut(T1))
        await fence.hold((), [T1])
        assert not fence.has_cut(T1)


async def test_no_watchdog_starts_without_a_task(tmp_path: Path) -> None:
    assert {} == await HostFence(tmp_path, "").hold((), [T1])
    assert [] == list(tmp_path.iterdir())  # noqa: ASYNC240 -- nothing else runs


async def test_a_watchdog_that_cannot_start_is_an_error_that_names_its_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(host_fence, "PROGRAM", "meshswarm.missing")
    task = leased_of(running_record(), boot_ms())
    assert task is not None
    with pytest.raises(OSError, match=r"the watchdog does not work: .*watchdog/log"):
        await HostFence(tmp_path, "").hold([evolve(task, runtime=TaskSpec().runtime)], ())


@pytest.mark.parametrize(
    ("runs", "engine", "why"),
    [
        (spec(), "", "shares the network of its host"),
        (TaskSpec(network_mode=NetworkMode.HOST), "", "shares the network of its host"),
        (TaskSpec(options={"runtime": "runsc"}), "", "a kernel of its own"),
        (TaskSpec(), "ssh://elsewhere", "its engine is remote"),
    ],
)
def test_some_tasks_cannot_be_cut_off(
    tmp_path: Path, runs: TaskSpec, engine: str, why: str
) -> None:
    assert why in HostFence(tmp_path, engine).obstacle(runs)
