"""Run tasks as plain processes of the host, for nodes without an engine.

Each task has its own session, led by its keeper (`fork_server`), which writes down the exit code.
The stop signal goes only to the command. Once that has ended, the other processes of its session
are killed, as in a container.

This module runs on the event loop; blocking calls are in `host_calls` and run in threads. It needs
Linux 5.3 (pidfd): the loop is notified of the end of a process, without polling. Logs are read from
disk, with times as exact as `output` says.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Iterable, Sequence
from functools import partial
from pathlib import Path

from attrs import evolve

from meshswarm.agent.files.files_dir import FilesRoot
from meshswarm.agent.network.netserver.directory import Directory
from meshswarm.agent.part_restarts import keep_up
from meshswarm.agent.probes import verdicts as probes
from meshswarm.agent.probes.verdicts import address_of
from meshswarm.agent.runtimes import port_pipe, procfs
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import Board, Executed, Pipe, RuntimeFailure, Stats
from meshswarm.agent.runtimes.log_line import LogLine
from meshswarm.agent.runtimes.process import host_calls, pipes
from meshswarm.agent.runtimes.process.fork_client import allow_many_descriptors
from meshswarm.agent.runtimes.process.host_calls import ProcessHost, ProcessOwner, ProcessState
from meshswarm.agent.runtimes.process.output import INTERVAL_S, LogTender, TaskOutput
from meshswarm.agent.runtimes.subprocesses import run_command
from meshswarm.agent.saved.state_keys import StateKeys
from meshswarm.agent.task_record import Held, HeldState
from meshswarm.ids import ClusterId, NodeId, TaskId
from meshswarm.model.pipe import PipeKind, PipeRequest
from meshswarm.model.probe import CommandCheck
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Health, Reason
from meshswarm.store.assignments import Assignment

log = logging.getLogger(__name__)

PARALLEL = 3
"""How many calls run in threads at once. More would not start processes faster, and threads compete
with the event loop for the interpreter."""

TOGETHER = 50
"""How many ended processes, or directories, one call looks at."""

FOLLOW_INTERVAL_S = 0.2
"""Time between two checks of a log that somebody follows."""

KILL_TIMEOUT_S = 5.0
"""How long `kill_all` waits for the killed processes to end."""

MAX_PARALLEL_CHECKS = 4
"""How many health checks run at once; further ones wait and are late."""


class ProcessRuntime:
    """Runs plain processes. `root` belongs to this runtime alone, and has one directory per
    task."""

    kind = RuntimeKind.PROCESS

    def __init__(
        self,
        root: Path,
        *,
        cluster_id: ClusterId,
        node_id: NodeId,
        node_name: str,
        log_bytes: int,
        files: FilesRoot,
        keys: StateKeys | None = None,
    ) -> None:
        self.board = Board()
        self._root = root
        self._host = ProcessHost(
            root, ProcessOwner(cluster_id, node_id, node_name), files, keys or StateKeys()
        )
        self._logs = LogTender(root, log_bytes)
        self._calls = Calls("process", PARALLEL, spare=PARALLEL)
        self._preparing = Calls("process directories", 1, spare=PARALLEL)
        """Prepares the tasks that need no look-up of a user. That work hardly waits, so more
        threads would only take the processors from the event loop."""
        self._pidfds: dict[TaskId, int] = {}
        self._ended: dict[TaskId, None] = {}
        """Tasks whose keepers have ended, before their end is noted."""
        self._news = asyncio.Event()
        self._checks: dict[TaskId, asyncio.Task[None]] = {}
        self._checking = asyncio.Semaphore(MAX_PARALLEL_CHECKS)
        self._group: asyncio.TaskGroup | None = None

    async def run(self) -> None:
        """Keep logs small and check health until cancelled. All processes then keep running."""
        allow_many_descriptors()
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                for held in self.board.all():
                    self._begin_check(held)
                group.create_task(keep_up("process logs", self._tend_logs), name="process logs")
                await keep_up("ends of processes", self._note_ends)
        finally:
            self._group = None
            for task_id in list(self._pidfds):
                self._unwatch(task_id)
            self._host.spawner.close()
            self._host.free_ports.close()

    async def version(self) -> str:
        """Return the kernel's release. This runtime is always available."""
        return os.uname().release

    async def refresh(self) -> None:
        """Adopt the tasks that have directories. Those that are watched already stay as they
        are."""
        there = await self._calls.run(host_calls.task_ids, self._root)
        new = [task_id for task_id in there if task_id not in self._pidfds]
        for some in _slices(new):
            for found in await self._calls.finish(
                lambda some=some: list(map(self._host.look, some))
            ):
                self._take(found)
                await asyncio.sleep(0)
        known = frozenset(there)
        for held in self.board.all():
            if held.task_id not in known and not self._host.dir(held.task_id).path.exists():
                self.board.drop(held.task_id)

    async def fetch(self, assignment: Assignment) -> None:
        """Do nothing, since a plain process has no image."""

    async def prepare(self, assignment: Assignment) -> Held:
        """Check that the task can run here, and create its directory."""
        calls = self._calls if assignment.spec.user else self._preparing  # look-ups may be slow
        held = await calls.finish(self._host.prepare, assignment)
        return self.board.look(assignment.task.id) or self.board.put(held)

    async def start(self, task_id: TaskId) -> Held:
        """Start the command; return once it is executed."""
        found = await self._calls.finish(self._host.start, task_id)
        held = self._take(found)
        if found.failure is not None:
            raise RuntimeFailure(*found.failure)
        return held

    async def stop(self, task_id: TaskId, *, kill: bool) -> None:
        """Send a signal to the command. Once it has ended, all that it left behind is killed."""
        await self._calls.finish(partial(self._host.stop, task_id, kill=kill))

    async def signal(self, task_id: TaskId, name: str) -> None:
        """Send a signal to the command alone."""
        await self._calls.finish(self._host.signal, task_id, name)

    async def remove(self, task_id: TaskId) -> None:
        """Delete the directory and the cgroups."""
        await self._calls.finish(self._host.remove, task_id)
        self._unwatch(task_id)
        self._logs.forget(task_id)
        self.board.drop(task_id)

    async def execute(self, task_id: TaskId, argv: Sequence[str], timeout_s: float) -> Executed:
        """Run a command with the task's environment, user and directory."""
        launch = partial(self._host.launch_beside, task_id, argv)
        return await run_command(self._calls, self._host.spawner, launch, timeout_s)

    @contextlib.asynccontextmanager
    async def pipe(self, task_id: TaskId, request: PipeRequest) -> AsyncIterator[Pipe]:
        """Open a pipe to a port, or to a process with the task's environment, user and limits."""
        held = self.board.look(task_id)
        if held is None or held.state is not HeldState.RUNNING:
            raise RuntimeFailure(Reason.START_FAILED, f"task {task_id} does not run")
        if request.kind is PipeKind.CONNECT:
            dial = partial(port_pipe.connect, [address_of(held, request.port)])
            async with port_pipe.opened(request.port, dial) as connection:
                yield connection
            return
        launch = await self._calls.run(self._host.launch_for, task_id, request)
        if request.window is not None:
            launch = evolve(launch, environment={"TERM": "xterm"} | launch.environment)
        async with pipes.opened(launch, request) as pipe:
            yield pipe

    async def stats(self, task_id: TaskId) -> Stats:
        """Return the usage of the task's cgroup; without limits, that of the processes in its
        session."""
        return await self._calls.run(self._host.stats, task_id)

    async def logs(
        self, task_id: TaskId, *, follow: bool, tail: int | None, since_ms: int
    ) -> AsyncIterator[tuple[LogLine, ...]]:
        """Yield the task's output; if both streams have new lines, stdout comes first."""
        output = TaskOutput(self._host.dir(task_id), tail, since_ms)
        with contextlib.closing(output):
            while True:
                held = self.board.look(task_id)
                over = held is None or held.state is HeldState.EXITED or not follow
                groups: list[tuple[LogLine, ...]] = []
                if over or output.has_news:
                    groups = await self._calls.finish(partial(output.read, last=over))
                for lines in groups:
                    yield lines
                if over and not groups:
                    return
                await asyncio.sleep(0 if groups else FOLLOW_INTERVAL_S)

    # --- watching ---------------------------------------------------------------------------------

    def _take(self, found: ProcessState) -> Held:
        """Note a task's state, and watch for its end."""
        task_id = found.held.task_id
        if found.keeper is None:
            return self.board.put(found.held)
        self._unwatch(task_id)
        pidfd = procfs.open_pidfd(found.keeper)
        if pidfd is None:
            self._keeper_ended(task_id)
        else:
            self._pidfds[task_id] = pidfd
            asyncio.get_running_loop().add_reader(pidfd, self._keeper_ended, task_id)
        held = self.board.put(found.held)
        self._begin_check(held)
        return held

    def _keeper_ended(self, task_id: TaskId) -> None:
        self._unwatch(task_id)
        self._ended[task_id] = None
        self._news.set()

    async def _note_ends(self) -> None:
        """Note how tasks ended. Tasks that end at about the same time are handled together."""
        while True:
            await self._news.wait()
            self._news.clear()
            for some in _slices(list(self._ended)):
                await self._calls.run(self._logs.tend, some)
                for held in await self._calls.run(self._host.ended, some):
                    self._ended.pop(held.task_id, None)
                    self.board.put(held)
                    await asyncio.sleep(0)

    def _unwatch(self, task_id: TaskId) -> None:
        pidfd = self._pidfds.pop(task_id, None)
        if pidfd is not None:
            asyncio.get_running_loop().remove_reader(pidfd)
            os.close(pidfd)
        check = self._checks.pop(task_id, None)
        if check is not None:
            check.cancel()

    async def _tend_logs(self) -> None:
        """Check the logs in slices: thousands of short system calls in a row can keep the event
        loop from getting the interpreter."""
        thread = Calls("process logs", 1)
        while True:
            await asyncio.sleep(INTERVAL_S)
            # An empty round still drops the forgotten tasks.
            for some in list(_slices(list(self._pidfds))) or [()]:
                await thread.run(self._logs.tend, some)

    # --- health -----------------------------------------------------------------------------------

    def _begin_check(self, held: Held) -> None:
        """Start the health check of a running task, if `run` is running."""
        task_id = held.task_id
        if self._group is None or held.health is Health.NONE or task_id in self._checks:
            return
        if held.state is HeldState.RUNNING:
            name = f"health {task_id}"
            self._checks[task_id] = self._group.create_task(
                keep_up(name, partial(self._check, held)), name=name
            )

    async def _check(self, held: Held) -> None:
        """Check the task's health until it ends; `_unwatch` then cancels this."""
        loop, task_id = asyncio.get_running_loop(), held.task_id
        record = await self._calls.run(self._host.record, task_id)
        check = None if record is None else probes.check_of(record.assignment.spec)
        if check is None:
            return
        probe = probes.probe_of(check)
        state = probes.first(loop.time(), held.health)
        assert isinstance(probe.check, CommandCheck), f"a health check is a command: {probe}"
        while True:
            await asyncio.sleep(max(0.0, probes.due_s(probe, state) - loop.time()))
            async with self._checking:
                done = await self.execute(task_id, probe.check.argv, probe.timeout_s)
            said = done.output if done.output.strip() else f"exit code {done.code}"
            state = probes.after_check(
                probe, state, is_well=done.code == 0, output=said, now_s=loop.time()
            )
            if held.health is not state.health:
                held = evolve(held, health=state.health, health_message=state.message)
                task_dir = self._host.dir(task_id)
                await self._calls.finish(task_dir.note, f"health {state.health.value}")
                self.board.put(held)


def _slices(task_ids: Sequence[TaskId]) -> Iterable[Sequence[TaskId]]:
    """Return these tasks in groups of at most `TOGETHER`."""
    return (task_ids[at : at + TOGETHER] for at in range(0, len(task_ids), TOGETHER))


def kill_all(data_dir: Path) -> int:
    """Kill every process that the agent of this data directory started; return how many there were.

    This imitates the loss of the host, so no agent need be running. It blocks until the processes
    are gone. The netserver and the watchdog are killed too, but not counted.
    """
    Directory(data_dir).kill()
    Directory(data_dir, "watchdog").kill()
    return host_calls.kill_all(root_of(data_dir), KILL_TIMEOUT_S)


def root_of(data_dir: Path) -> Path:
    """Return the directory for an agent's processes within its data directory."""
    return data_dir / "process"
