"""A node tells its host's lack of memory from a container's, and ranks what it did not start."""

import asyncio
import os
import signal
import subprocess
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.agent.memory_watch import MemoryWatch
from meshswarm.agent.task_record import Held, HeldState, TaskRecord
from meshswarm.cli.cluster.summary import summary
from meshswarm.cluster.outbound.command import running
from meshswarm.formats import oom_killer
from meshswarm.model.node import NodeDescription
from meshswarm.model.oom_scores import NODE, REPORTED_S, TASK
from meshswarm.model.resources import Resources
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.task import Fencing
from tests.agent.assignments import assignment
from tests.support.builders import NOW_MS, node, view


def score(pid):
    return int(Path(f"/proc/{pid}/oom_score_adj").read_text())


@pytest.fixture
def kernel(tmp_path, monkeypatch):
    """Return a function that writes a file of a made-up /proc or /sys/fs/cgroup."""
    monkeypatch.setattr(oom_killer, "PROC", tmp_path / "proc")
    monkeypatch.setattr(oom_killer, "CGROUPS", tmp_path / "cgroup")

    def write(name, text):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        return tmp_path / name

    write("proc/self/cgroup", "4:memory:/host/node\n0::/host/node\n")
    write("proc/vmstat", "allocstall_normal 7\noom_kill 3\n")
    return write


@pytest.mark.parametrize(
    ("kills", "stalls", "files", "is_reported"),
    [
        (4, 8, {}, True),
        (4, 7, {"cgroup/host/memory.events.local": "max 9\noom 1\n"}, True),
        (4, 7, {"cgroup/memory/host/memory.failcnt": "5\n"}, True),
        (4, 7, {"cgroup/host/task/memory.events.local": "oom 1\n"}, False),
        (3, 8, {}, False),
    ],
)
async def test_only_a_kill_for_the_hosts_memory_is_reported_for_a_while(
    kernel, kills, stalls, files, is_reported
):
    changes = []
    watch = MemoryWatch(dict, lambda: changes.append(1))

    async def reported_at(now_s):
        await watch.look(now_s)
        return (await watch.described(NodeDescription())).ran_out_of_memory

    assert not await reported_at(0)
    kernel("proc/vmstat", f"allocstall_normal {stalls}\noom_kill {kills}\n")
    for name, text in files.items():
        kernel(name, text)
    found = [await reported_at(now_s) for now_s in (1, REPORTED_S, REPORTED_S + 1)]
    assert ([is_reported, is_reported, False], 2 * is_reported) == (found, len(changes))


@pytest.mark.parametrize(("before", "after"), [(0, NODE), (200, NODE), (-1_000, -1_000)])
def test_a_node_lowers_its_score_unless_its_operator_has(kernel, before, after):
    file = kernel("proc/self/oom_score_adj", f"{before}\n")
    oom_killer.protect_self(NODE)
    assert after == int(file.read_text())


def test_a_plain_task_of_an_earlier_release_gets_its_score_with_its_children():
    command = ["sh", "-c", "sleep 600 & echo $!; wait"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            child, made = int(process.stdout.readline()), assignment()
            held = Held(
                task_id=made.task.id,
                service_id=made.task.service_id,
                slot=1,
                fencing=made.task.fencing,
                runtime=RuntimeKind.PROCESS,
                runtime_id=str(process.pid),
                state=HeldState.RUNNING,
            )
            records = {held.task_id: TaskRecord(task_id=held.task_id, assignment=made, held=held)}
            asyncio.run(MemoryWatch(lambda: records, lambda: None).look(0))
            assert [TASK, TASK] == [score(process.pid), score(child)]
        finally:
            os.killpg(process.pid, signal.SIGKILL)


async def test_a_program_of_the_node_does_not_inherit_its_protection():
    async with running(["cat"], subprocess.PIPE, None) as process:
        assert TASK == score(process.pid)
        process.stdin.close()


def test_status_names_the_host_that_ran_out_of_memory():
    n1 = node("n1")
    n1 = evolve(n1, description=evolve(n1.description, ran_out_of_memory=True))
    verdict, problem, *_ = summary(view([n1], [], []), [], NOW_MS)
    assert "something is wrong: 1 problem" == verdict
    assert problem.startswith("  - n1 ran out of memory within the last 15 minutes")


V1 = ("4:memory:/docker/ID\n0::/\n", "memory/docker/ID/memory.oom_control")
V2 = ("0::/system.slice/docker-ID.scope/init.scope\n", "system.slice/docker-ID.scope/memory.events")


def limited(kernel, groups, file):
    """Return a watch of one container with a limit, its reports, and a way to kill a process."""
    container, reports = "c" * 64, []
    kernel("proc/77/cgroup", groups.replace("ID", container))
    spec = TaskSpec(runtime=RuntimeKind.DOCKER, image="a", limits=Resources(memory_bytes=1 << 26))
    running = Held(
        task_id="t1",
        service_id="s",
        slot=1,
        fencing=Fencing(),
        runtime=RuntimeKind.DOCKER,
        runtime_id=container,
        state=HeldState.RUNNING,
    )
    record = TaskRecord(task_id="t1", assignment=assignment(runs=spec), held=running)
    watch = MemoryWatch(lambda: {"t1": record}, lambda: None)
    watch.on_kill = lambda _, at_ms: reports.append(at_ms)

    async def look(now_s, kills, own=0, stalls=7):
        kernel("proc/vmstat", f"allocstall_normal {stalls}\noom_kill {kills}\n")
        kernel(f"cgroup/{file.replace('ID', container)}", f"oom {own}\noom_kill {kills}\n")
        watch.now_ms = lambda: 1_000 * now_s
        await watch.look(now_s)

    return watch, reports, look


@pytest.mark.parametrize(
    ("version", "own", "stalls", "is_the_limit"),
    [(V1, 0, 7, True), (V1, 0, 8, False), (V2, 1, 7, True), (V2, 1, 8, True), (V2, 0, 8, False)],
)
async def test_a_kill_is_blamed_on_the_limit_or_on_the_host(
    kernel, version, own, stalls, is_the_limit
):
    watch, reports, look = limited(kernel, *version)
    await look(0, kills=3)
    await look(1, kills=4, own=own, stalls=stalls)
    assert [1_000] * is_the_limit == reports
    assert is_the_limit != (await watch.described(NodeDescription())).ran_out_of_memory


async def test_many_kills_give_few_reports_and_the_last_has_its_true_time(kernel):
    _, reports, look = limited(kernel, *V1)
    for now_s in range(60):
        await look(now_s, kills=min(now_s, 15))
    assert reports == [1_000, 11_000, 15_000]
