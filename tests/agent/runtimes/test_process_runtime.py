"""Plain processes: the contract, and what only they promise. Real processes, no engine."""

import asyncio
import os
import resource
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.interface import MAX_LINE, Runtime, RuntimeFailure
from meshswarm.agent.runtimes.process import cgroup, fork_client, launch_spec
from meshswarm.agent.runtimes.process.fork_client import DESCRIPTORS
from meshswarm.agent.runtimes.process.runtime import ProcessRuntime, kill_all, root_of
from meshswarm.agent.runtimes.process.task_dir import TaskDir, exit_of, life_of
from meshswarm.agent.task_record import HeldState
from meshswarm.ids import ClusterId, TaskId
from meshswarm.model.file import FileKind
from meshswarm.model.network import Port
from meshswarm.model.resources import Resources
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason
from meshswarm.model.volume import Mount, MountKind
from tests.agent.assignments import NODE, assignment, spec
from tests.agent.ground import SLEEP, T1, Ground, ended
from tests.agent.runtimes.runtime_contract import RealRuntimeContract
from tests.support.patience import PATIENCE_S


class ProcessGround(Ground):
    log_bytes = 64 * 1024

    def __init__(self, data_dir: Path) -> None:
        self.data_dir = data_dir

    def runtime(self) -> ProcessRuntime:
        return ProcessRuntime(
            root_of(self.data_dir),
            cluster_id=ClusterId("cluster"),
            node_id=NODE,
            node_name="alpha",
            log_bytes=self.log_bytes,
            files=self.files_root,
        )

    def target(self, name: str) -> str:
        return name

    def seen_at(self, kind: FileKind, name: str) -> str:
        return f"$MESHSWARM_{kind.value.upper()}S_DIR/{name}"

    def dir(self, task_id: TaskId = T1) -> TaskDir:
        return TaskDir(root_of(self.data_dir), task_id)


@pytest.fixture
def ground(tmp_path: Path) -> Iterator[ProcessGround]:
    ground = ProcessGround(tmp_path)
    yield ground
    kill_all(tmp_path)
    ground.forget_files()


def _proc(pid: int, name: str) -> str:
    return Path(f"/proc/{pid}/{name}").read_text()


async def _until(is_so: Callable[[], bool]) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while not is_so():  # noqa: ASYNC110 -- the kernel sends no event for it
            await asyncio.sleep(0.02)


class TestProcessRuntime(RealRuntimeContract):
    pass


async def started(runtime: Runtime, shell: str, **changes: object) -> int:
    """The process id of a task that runs this line of shell."""
    await runtime.prepare(assignment(runs=spec("/bin/sh", "-c", shell, **changes)))
    return int((await runtime.start(T1)).runtime_id)


async def test_the_processor_time_of_ended_children_counts(ground: ProcessGround) -> None:
    child = f"{sys.executable} -Sc 'import time\nwhile time.process_time() < 0.1: pass'"
    async with ground.running() as runtime:
        pid = await started(runtime, f"{child}; exec sleep 60")
        await _until(lambda: _proc(pid, "comm") == "sleep\n")
        assert (await runtime.stats(T1)).cpu_ns >= 80_000_000


async def test_users_that_take_long_to_look_up_do_not_hold_up_other_tasks(ground, monkeypatch):
    asked, answered = threading.Event(), threading.Event()

    def user_of(wanted):
        if wanted.user == "slow":
            asked.set()
            assert answered.wait(PATIENCE_S)

    monkeypatch.setattr(launch_spec, "user_of", user_of)
    async with ground.running() as runtime, asyncio.TaskGroup() as group:
        wanted = [assignment(f"slow{number}", runs=spec(user="slow")) for number in range(12)]
        slow = [group.create_task(runtime.prepare(assignment)) for assignment in wanted]
        await _until(asked.is_set)
        assert (await runtime.prepare(assignment())).task_id == T1
        assert not any(task.done() for task in slow)
        answered.set()


async def test_the_kernel_kills_a_task_before_its_keeper(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        pid = await started(runtime, "exec sleep 60")
        keeper = int(_proc(pid, "stat").split()[3])
        assert "500\n" == _proc(pid, "oom_score_adj")
        assert _proc(os.getpid(), "oom_score_adj") == _proc(keeper, "oom_score_adj")


async def test_the_process_id_is_the_commands_own(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        pid = await started(runtime, "exec sleep 60")
        os.kill(pid, signal.SIGKILL)
        end = await ended(runtime)
        assert end.exit is not None
        assert ("SIGKILL", True) == (end.exit.signal_name, end.exit.is_stopped)


@pytest.mark.parametrize(
    ("shell", "is_stopped"),
    [
        ("kill -TERM $$", True),
        ("kill -USR1 $$", True),
        ("kill -SEGV $$", False),
        ("exit 3", False),
        ("exit 0", False),
    ],
)
async def test_a_signal_that_ends_programs_is_told_from_a_crash(
    ground: ProcessGround, shell: str, is_stopped: bool
) -> None:
    async with ground.running() as runtime:
        await started(runtime, shell, stop_signal="USR1")
        end = await ended(runtime)
        assert end.exit is not None
        assert is_stopped is end.exit.is_stopped


@pytest.mark.parametrize("lines", [["enough_memory"], []])
def test_a_kill_counts_as_a_stop_only_if_memory_did_not_run_out(lines: list[str]) -> None:
    life = life_of("\n".join([*lines, "exit 137", ""]))
    assert bool(lines) is exit_of(life, [], TaskSpec()).is_stopped


async def test_the_stop_signal_goes_to_the_command_alone(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        await started(runtime, "exec sleep 60")
        await runtime.stop(T1, kill=False)
        end = await ended(runtime)
        assert end.exit is not None
        assert "SIGTERM" == end.exit.signal_name


@pytest.fixture
def under_nohup() -> Iterator[None]:
    """As if this process had been started by a shell's `nohup`, which has it ignore SIGHUP."""
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    yield
    signal.signal(signal.SIGHUP, before)


@pytest.mark.usefixtures("under_nohup")
async def test_nothing_of_ours_leaks_into_the_command(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        await started(runtime, "exec sleep 60")
        pid = int((await runtime.start(T1)).runtime_id)
        # The task is noted a moment before it becomes the command, which opens its libraries first.
        async with asyncio.timeout(PATIENCE_S):
            while "sleep" not in os.readlink(f"/proc/{pid}/exe"):  # noqa: ASYNC110 - another process
                await asyncio.sleep(0.002)
            while ["0", "1", "2"] != sorted(os.listdir(f"/proc/{pid}/fd")):  # noqa: ASYNC110
                await asyncio.sleep(0.002)
        await _until(lambda: bool(_proc(pid, "environ")))  # it is empty during an exec
        environment = _proc(pid, "environ").split("\0")
        assert {"MESHSWARM_TASK_ID=t1", "MESHSWARM_SLOT=1", "MESHSWARM_NODE=alpha"} <= set(
            environment
        )
        signals = _proc(pid, "status")
        assert "SigIgn:\t0000000000000000" in signals
        assert "SigBlk:\t0000000000000000" in signals


async def test_a_task_may_open_as_many_files_as_before_and_its_agent_more(
    ground: ProcessGround,
) -> None:
    """Each task takes a descriptor of the agent, and a shell allows 1,024."""
    async with ground.running() as runtime:
        pid = await started(runtime, "exec sleep 60")
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        assert (hard, hard) == resource.getrlimit(resource.RLIMIT_NOFILE)
        assert (DESCRIPTORS, hard) == resource.prlimit(pid, resource.RLIMIT_NOFILE)


async def test_what_the_command_leaves_behind_ends_with_it(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        await started(runtime, "sleep 61 & echo $!; exit 0")
        await ended(runtime)
        child = int(ground.dir().log("stdout").read_text())
        mark = procfs.mark_of(child)
        assert mark is None or not mark.is_alive


async def test_a_killed_keeper_takes_its_command_along(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        pid = await started(runtime, "exec sleep 60")
        keeper = ground.dir().life().keeper
        assert keeper is not None
        procfs.send(keeper, signal.SIGKILL)
        end = await ended(runtime)
        assert end.exit is not None
        assert end.exit.code is None
        assert "the process that watched it was killed" in end.exit.message
        mark = procfs.mark_of(pid)
        assert mark is None or not mark.is_alive


def server_of(keeper) -> int:
    """The process that has forked this keeper."""
    server = int(_proc(keeper.pid, "stat").rpartition(")")[2].split()[1])
    assert "meshswarm:fork-server" == _proc(server, "cmdline").strip("\0")
    return server


async def test_a_killed_fork_server_takes_nothing_along_and_is_replaced(
    ground: ProcessGround,
) -> None:
    async with ground.running() as runtime:
        pid = await started(runtime, "exec sleep 60")
        keeper = ground.dir().life().keeper
        assert keeper is not None
        server = server_of(keeper)
        os.kill(server, signal.SIGKILL)
        done = await runtime.execute(T1, ("echo", "well"), PATIENCE_S)
        assert (0, "well\n") == (done.code, done.output)
        running = procfs.mark_of(pid)
        assert running is not None
        assert running.is_alive


async def test_a_request_that_a_killed_fork_server_has_not_read_is_sent_again(
    ground: ProcessGround, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with ground.running() as runtime:
        await started(runtime, "exec sleep 60")
        keeper = ground.dir().life().keeper
        assert keeper is not None
        server = server_of(keeper)
        is_sent, send = threading.Event(), fork_client._send

        def sending(to: int, request: bytes, descriptors: tuple[int, ...]) -> None:
            send(to, request, descriptors)
            is_sent.set()

        monkeypatch.setattr(fork_client, "_send", sending)
        os.kill(server, signal.SIGSTOP)
        async with asyncio.TaskGroup() as tasks:
            executing = runtime.execute(T1, ("echo", "well"), PATIENCE_S)
            waiting = tasks.create_task(executing, name="execute")
            assert await asyncio.to_thread(is_sent.wait, PATIENCE_S)
            os.kill(server, signal.SIGKILL)
        done = waiting.result()
        assert (0, "well\n") == (done.code, done.output)


async def test_a_group_signal_does_not_lose_the_exit_code(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        await started(runtime, "exec sleep 60")
        keeper = ground.dir().life().keeper
        assert keeper is not None
        os.killpg(keeper.pid, signal.SIGTERM)
        end = await ended(runtime)
        assert end.exit is not None
        assert 143 == end.exit.code


async def test_kill_all_stands_for_the_loss_of_the_host(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        pid = await started(runtime, "sleep 62 & exec sleep 60")
    assert 2 <= kill_all(ground.data_dir)
    mark = procfs.mark_of(pid)
    assert mark is None or not mark.is_alive
    async with ground.running() as runtime:
        end = await ended(runtime)
        assert end.exit is not None
        assert end.exit.code is None
    assert 0 == kill_all(ground.data_dir)


async def test_after_a_reboot_nothing_is_taken_for_alive(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        await runtime.prepare(assignment(runs=ground.spec(SLEEP)))
    mine = procfs.mark_of(os.getpid())
    assert mine is not None
    ground.dir().note("starting another-boot 1")
    ground.dir().note(f"keeper {mine.pid} {mine.start}")
    assert 0 == kill_all(ground.data_dir)
    async with ground.running() as runtime:
        end = await ended(runtime)
        assert end.exit is not None
        assert (None, "its host was restarted") == (end.exit.code, end.exit.message)


async def test_a_damaged_record_can_still_be_stopped(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        await started(runtime, "exec sleep 60")
    (ground.dir().path / "record.cbor").write_bytes(b"torn")
    async with ground.running() as runtime:
        held = runtime.board.look(T1)
        assert held is not None
        assert HeldState.RUNNING is held.state
        await runtime.stop(T1, kill=False)
        await ended(runtime)
        await runtime.remove(T1)


async def test_logs_are_kept_small_from_the_front(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        await started(runtime, "seq 1 60000; exec sleep 60")
        path = ground.dir().log("stdout")
        await _until(lambda: "60000" in path.read_text()[-10:])
        await _until(lambda: path.stat().st_blocks * 512 <= 2 * 64 * 1024)
        lines = [
            int(line.text)
            async for group in runtime.logs(T1, follow=False, tail=None, since_ms=0)
            for line in group
        ]
        assert 60_000 == lines[-1]
        assert lines == list(range(lines[0], 60_001))
        assert 1_000 < len(lines) < 60_000
        tail = [
            line.text
            async for group in runtime.logs(T1, follow=False, tail=2, since_ms=0)
            for line in group
        ]
        assert ["59999", "60000"] == tail


def written(length: int) -> str:
    """A line of shell that writes a line of so many characters with two bytes each."""
    return f"yes é | head -n {length} | tr -d '\\n'; echo"


@pytest.mark.parametrize("tail", [None, 2])
async def test_long_lines_come_whole_from_whatever_end_they_are_read(
    ground: ProcessGround, tail: int | None
) -> None:
    """Programs write a long line in pieces, and a follower reads what is there."""
    ground.log_bytes = 4 * MAX_LINE
    length = MAX_LINE // 2  # of a character with two bytes
    shell = f"{written(length)}; echo next; exec sleep 60"
    async with ground.running() as runtime:
        await started(runtime, shell)
        found: list[str] = []
        async with asyncio.timeout(PATIENCE_S):
            async for group in runtime.logs(T1, follow=True, tail=None, since_ms=0):
                found += [line.text for line in group]
                if found[-1] == "next":
                    break
        assert ["é" * length, "next"] == found
        found = [
            line.text
            async for group in runtime.logs(T1, follow=False, tail=tail, since_ms=0)
            for line in group
        ]
        assert ["é" * length, "next"] == found


async def test_a_line_above_the_limit_is_cut_between_characters(ground: ProcessGround) -> None:
    ground.log_bytes = 4 * MAX_LINE
    async with ground.running() as runtime:
        await started(runtime, written(MAX_LINE))
        await ended(runtime)
        found = [
            line.text
            async for group in runtime.logs(T1, follow=False, tail=None, since_ms=0)
            for line in group
        ]
        assert ["é" * (MAX_LINE // 2)] * 2 == found


async def test_a_taken_port_is_named(ground: ProcessGround) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        ports = (Port(target=port, host_ip="127.0.0.1"),)
        async with ground.running() as runtime:
            await runtime.prepare(assignment(runs=spec("sleep", "60", ports=ports)))
            with pytest.raises(RuntimeFailure, match=str(port)) as failure:
                await runtime.start(T1)
            assert Reason.PORT_IN_USE is failure.value.reason


async def test_what_a_process_cannot_have_is_refused(ground: ProcessGround) -> None:
    volume = Mount(kind=MountKind.VOLUME, target="/data", source="data")
    async with ground.running() as runtime:
        for refused, reason in (
            (spec(mounts=(volume,)), Reason.MOUNT_FAILED),
            (spec(ports=(Port(target=80, published=8080),)), Reason.CREATE_FAILED),
            (spec(user="no-such-user"), Reason.CREATE_FAILED),
            (spec(stop_signal="SIGNONE"), Reason.CREATE_FAILED),
            (type(spec())(command=None), Reason.COMMAND_NOT_FOUND),
        ):
            with pytest.raises(RuntimeFailure) as failure:
                await runtime.prepare(assignment(runs=refused))
            assert reason is failure.value.reason
        assert runtime.board.look(T1) is None


async def test_a_directory_that_is_not_there_is_named(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        await runtime.prepare(assignment(runs=spec("sleep", "60", working_dir="/no/such/dir")))
        with pytest.raises(RuntimeFailure, match="/no/such/dir") as failure:
            await runtime.start(T1)
        assert Reason.START_FAILED is failure.value.reason


@pytest.mark.skipif(os.geteuid() != 0, reason="only root may become somebody else")
async def test_it_runs_as_the_user_it_is_told(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        pid = await started(runtime, "exec sleep 60", user="nobody")
        status = _proc(pid, "status")
        assert "Uid:\t65534\t65534\t65534\t65534" in status
        done = await runtime.execute(T1, ("id", "-un"), 5.0)
        assert "nobody\n" == done.output


async def test_a_command_beside_the_task_may_not_linger(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        await started(runtime, "exec sleep 60")
        done = await runtime.execute(T1, ("/bin/sh", "-c", "sleep 63; :"), 0.1)
        assert 124 == done.code
        done = await runtime.execute(T1, ("no-such-command",), 1.0)
        assert 127 == done.code
        done = await runtime.execute(T1, ("/bin/sh", "-c", "yes | head -c 1000000"), 5.0)
        assert 64 * 1024 == len(done.output)


def _memory_can_be_limited() -> bool:
    trial = TaskId(f"trial{os.getpid()}")  # all test processes ask at the same time
    try:
        made = cgroup.Cgroups.detect().create(trial, Resources(memory_bytes=1 << 24))
    except OSError:
        return False
    cgroup.remove(made)
    return True


@pytest.mark.skipif(not _memory_can_be_limited(), reason="this host lets us make no cgroups")
async def test_limits_hold_and_running_out_of_memory_is_said(ground: ProcessGround) -> None:
    async with ground.running() as runtime:
        limits = Resources(memory_bytes=16 << 20, pids=20)
        await started(runtime, "x=$(head -c 64m /dev/zero | tr '\\0' x); echo ${#x}", limits=limits)
        groups = ground.dir().cgroups()
        assert groups
        end = await ended(runtime)
        assert end.exit is not None
        assert end.exit.out_of_memory
        await runtime.remove(T1)
        assert not any(group.exists() for group in groups)


def test_without_a_scope_from_systemd_the_server_starts_and_limits_are_refused(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(fork_client, "_has_scopes", lambda: True)
    monkeypatch.setattr(fork_client, "SCOPED", ("false",))
    spawner = fork_client.Spawner()
    try:
        with pytest.raises(OSError, match="gave the node's processes no scope"):
            spawner.scope()
    finally:
        spawner.close()
    assert [
        "processes start without a scope, and cannot have limits: "
        "[Errno 10] false ended with exit code 1"
    ] == caplog.messages
