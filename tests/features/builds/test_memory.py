"""A node's builds share one memory limit. `tests/docker/test_build_memory.py` has a real engine."""

import asyncio
import shutil
from types import SimpleNamespace

import pytest

from meshswarm.agent.memory_watch import MemoryWatch
from meshswarm.errors import MeshswarmError
from meshswarm.features.builds.agent.server import BuildMemory, shares
from meshswarm.formats import oom_killer
from tests.support.patience import PATIENCE_S

MIB = 1 << 20

STEP, TASK = f"system.slice/system.slice:docker:{'a' * 25}", f"system.slice/docker-{'b' * 64}.scope"


@pytest.fixture
def kernel(tmp_path, monkeypatch):
    """Return a function that writes a file of a made-up host with cgroup v2, a step and a task."""
    monkeypatch.setattr(oom_killer, "PROC", tmp_path / "proc")
    monkeypatch.setattr(oom_killer, "CGROUPS", tmp_path / "cgroup")

    def write(name, text):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    write("proc/self/cgroup", "0::/\n")
    write("proc/meminfo", f"MemTotal:  999999 kB\nMemAvailable:     {400 * 1024} kB\n")
    for pid, group in enumerate((STEP, TASK), 1):
        write(f"proc/{pid}/cgroup", f"0::/{group}\n")
        write(f"cgroup/{group}/memory.max", "max\n")
    return write


def memory_of_node(setting=0):
    memory = BuildMemory(setting)
    memory.is_step = MemoryWatch(dict, lambda: None).is_step
    return memory


def test_the_output_of_a_build_cannot_name_a_task_as_its_step():
    records = {"t1": SimpleNamespace(held=SimpleNamespace(runtime_id="b" * 64))}
    watch = MemoryWatch(lambda: records, lambda: None)
    watch.note_build([f" ---> Running in {letter * 12}" for letter in "bc"])
    assert [False, True] == [
        watch.is_step(container) for container in (TASK, TASK.replace("b", "c"))
    ]


def limit_of(group):
    return (oom_killer.CGROUPS / group / "memory.max").read_text().strip()


async def until(holds):
    async with asyncio.timeout(PATIENCE_S):
        while not holds():  # noqa: ASYNC110
            await asyncio.sleep(0.01)


@pytest.mark.parametrize(
    ("used", "limits"),
    [({}, {}), ({"a": 5}, {"a": 100}), ({"a": 70, "b": 10}, {"a": 90, "b": 50})],
)
def test_a_step_gets_what_the_others_leave_and_at_least_an_equal_share(used, limits):
    assert limits == shares(100, used)


@pytest.mark.parametrize(
    ("setting", "files", "limit"),
    [
        (0, {}, 300 * MIB),
        (900 * MIB, {}, 900 * MIB),
        (0, {"proc/meminfo": "MemAvailable: 8 kB\n"}, 64 * MIB),
        (
            0,
            {
                "cgroup/memory.max": f"{300 * MIB}\n",
                "cgroup/memory.stat": f"anon {100 * MIB}\nfile 9\n",
            },
            150 * MIB,
        ),
    ],
)
async def test_only_steps_get_the_limit(kernel, setting, files, limit):
    for name, text in files.items():
        kernel(name, text)
    async with memory_of_node(setting).limited():
        await until(lambda: limit_of(STEP) == str(limit))
    assert "max" == limit_of(TASK)


async def test_a_second_build_shares_the_limit_of_the_first(kernel):
    memory = memory_of_node()
    async with memory.limited():
        kernel("proc/meminfo", f"MemAvailable: {200 * 1024} kB\n")
        async with memory.limited():
            assert 300 * MIB == memory.limit
    async with memory.limited():
        assert 150 * MIB == memory.limit


@pytest.mark.parametrize("killed", ["step", "step that has vanished", "task", "nothing"])
async def test_only_the_kill_of_a_step_is_blamed_on_the_limit(kernel, tmp_path, killed):
    async def build():
        async with memory_of_node().limited():
            await until(lambda: limit_of(STEP) != "max")
            if killed == "step that has vanished":
                kernel("proc/vmstat", "oom_kill 1\n")
                shutil.rmtree(tmp_path / "proc/1")
            elif killed != "nothing":
                kernel(f"cgroup/{STEP if killed == 'step' else TASK}/memory.events", "oom_kill 1\n")
            raise MeshswarmError("exit code: 137", details=["RUN make"])

    with pytest.raises(MeshswarmError) as caught:
        await build()
    blamed = "a step ran out of memory; builds on that node are limited to 300 MiB"
    assert (blamed if killed.startswith("step") else "exit code: 137") == caught.value.message
    assert "RUN make" == caught.value.details[0]


async def test_a_kill_in_the_middle_of_a_look_is_blamed_on_the_limit(kernel, tmp_path, monkeypatch):
    list_groups, process = oom_killer.memory_groups, tmp_path / "proc/1"

    def list_and_kill():
        groups = list_groups()
        if process.exists() and limit_of(STEP) != "max":
            kernel("proc/vmstat", "oom_kill 1\n")
            shutil.rmtree(process)
        return groups

    async def build():
        async with memory_of_node().limited():
            await until(lambda: not process.exists())
            raise MeshswarmError("exit code: 137")

    monkeypatch.setattr(oom_killer, "memory_groups", list_and_kill)
    with pytest.raises(MeshswarmError, match="a step ran out of memory"):
        await build()


async def test_a_limit_that_cannot_be_written_is_reported(kernel, tmp_path):
    (file := tmp_path / "cgroup" / STEP / "memory.max").unlink()
    file.mkdir()
    memory = memory_of_node()
    async with memory.limited():
        await until(lambda: "memory.max" in memory.refusal)
