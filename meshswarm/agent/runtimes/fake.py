"""Imitate a runtime in memory, for tests, with faults on request and a settable clock.

A task ends only when told (`end`) or stopped. The stop signal ends it with 143, unless the task is
in `stubborn`; SIGKILL ends it with 137.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

from attrs import evolve

from meshswarm.agent.probes import verdicts as probes
from meshswarm.agent.runtimes.interface import (
    Board,
    Executed,
    Piece,
    Pipe,
    RuntimeFailure,
    Stats,
    killed_by,
)
from meshswarm.agent.runtimes.log_line import LogLine
from meshswarm.agent.task_record import Exit, Held, HeldState
from meshswarm.ids import TaskId
from meshswarm.model.pipe import PipeKind, PipeRequest, WindowSize
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Health, Reason
from meshswarm.store.assignments import Assignment

SIGKILL, SIGTERM = 9, 15


class FakeRuntime:
    """Holds tasks in memory. Pass the same object to the next agent to see it adopt them."""

    def __init__(self, now_ms: Callable[[], int], kind: RuntimeKind = RuntimeKind.PROCESS) -> None:
        self.kind = kind
        self.board = Board()
        self.stubborn: set[TaskId] = set()
        """Tasks that ignore their stop signal."""
        self.calls: list[tuple[str, TaskId]] = []
        """Every call that was carried out or failed, in order."""
        self.written: dict[TaskId, list[LogLine]] = defaultdict(list)
        self.files: dict[TaskId, dict[str, bytes]] = defaultdict(dict)
        """Archives that were written, by path."""
        self.pipes: list[FakePipe] = []
        """All pipes that were opened."""
        self._now_ms = now_ms
        self._faults: dict[str, list[RuntimeFailure]] = defaultdict(list)
        self._checked: set[TaskId] = set()

    def fail(self, verb: str, reason: Reason, message: str = "injected", times: int = 1) -> None:
        """Let the next `times` calls of this method fail."""
        self._faults[verb] += [RuntimeFailure(reason, message) for _ in range(times)]

    def refuses(self, verb: str) -> bool:
        """Return whether the next call of this method will fail."""
        return bool(self._faults[verb])

    def end(self, task_id: TaskId, how: Exit) -> None:
        """Let a running task end by itself."""
        held = self._required(task_id)
        self.board.put(evolve(held, state=HeldState.EXITED, exit=how))

    def feel(self, task_id: TaskId, health: Health, message: str = "") -> None:
        """Set the result of a running task's health check."""
        self.board.put(evolve(self._required(task_id), health=health, health_message=message))

    def lose(self, task_id: TaskId) -> None:
        """Remove a task's container, as if somebody else had done it."""
        self.board.drop(task_id)

    async def run(self) -> None:
        """Do nothing, since there is nothing to watch."""

    async def refresh(self) -> None:
        """Do nothing, since the board is always up to date."""
        self._raise("refresh", TaskId(""))

    async def version(self) -> str:
        """Return a fixed version."""
        self._raise("version", TaskId(""))
        return "fake"

    async def fetch(self, assignment: Assignment) -> None:
        """Fail if the task's images are meant to be missing."""
        self._raise("fetch", assignment.task.id)

    async def prepare(self, assignment: Assignment) -> Held:
        """Put the task on the board as created."""
        task, spec = assignment.task, assignment.spec
        self._raise("prepare", task.id)
        if probes.check_of(spec) or spec.probes:
            self._checked.add(task.id)
        return self.board.look(task.id) or self.board.put(
            Held(
                task_id=task.id,
                service_id=task.service_id,
                slot=task.slot,
                fencing=task.fencing,
                runtime=spec.runtime,
                runtime_id=f"fake-{task.id}",
                address="127.0.0.1",
                grace_s=spec.stop_grace_period_s,
                stop_after_s=spec.stop_after_s,
            )
        )

    async def start(self, task_id: TaskId) -> Held:
        """Put the task on the board as running."""
        self._raise("start", task_id)
        held = self._required(task_id)
        if held.state is not HeldState.CREATED:
            return held
        health = Health.STARTING if task_id in self._checked else Health.NONE
        return self.board.put(
            evolve(held, state=HeldState.RUNNING, started_at_ms=self._now_ms(), health=health)
        )

    async def stop(self, task_id: TaskId, *, kill: bool) -> None:
        """End the task, unless it is stubborn and not killed."""
        self._raise("kill" if kill else "stop", task_id)
        held = self.board.look(task_id)
        if held and held.state is HeldState.RUNNING and (kill or task_id not in self.stubborn):
            self.end(task_id, killed_by(SIGKILL if kill else SIGTERM))

    async def signal(self, task_id: TaskId, name: str) -> None:
        """Note the signal among the calls, by its name."""
        self._raise(name, task_id)

    async def remove(self, task_id: TaskId) -> None:
        """Remove the task from the board."""
        self._raise("remove", task_id)
        held = self.board.look(task_id)
        if held is not None and held.state is HeldState.RUNNING:
            raise RuntimeFailure(Reason.STOP_FAILED, f"task {task_id} still runs")
        self.board.drop(task_id)
        self.written.pop(task_id, None)

    async def execute(self, task_id: TaskId, argv: Sequence[str], timeout_s: float) -> Executed:
        """Return the command as its own output."""
        self._raise("execute", task_id)
        self._required(task_id)
        return Executed(code=0, output=" ".join(argv))

    @asynccontextmanager
    async def pipe(self, task_id: TaskId, request: PipeRequest) -> AsyncIterator[Pipe]:
        """Open a pipe. Every command acts like `cat`; files return what was written to their
        path."""
        self._raise("pipe", task_id)
        self._required(task_id)
        pipe = FakePipe(request, self.files[task_id])
        self.pipes.append(pipe)
        yield pipe

    async def stats(self, task_id: TaskId) -> Stats:
        """Return the usage of one idle process."""
        self._raise("stats", task_id)
        self._required(task_id)
        return Stats(cpu_ns=0, memory_bytes=0, pids=1)

    async def logs(
        self, task_id: TaskId, *, follow: bool, tail: int | None, since_ms: int
    ) -> AsyncIterator[tuple[LogLine, ...]]:
        """Yield what was put into `written`. `follow` has no effect."""
        self._raise("logs", task_id)
        lines = [line for line in self.written[task_id] if (line.at_ms or since_ms) >= since_ms]
        kept = tuple(lines if tail is None else lines[len(lines) - min(tail, len(lines)) :])
        if kept:
            yield kept

    def _required(self, task_id: TaskId) -> Held:
        held = self.board.look(task_id)
        if held is None:
            raise RuntimeFailure(Reason.START_FAILED, f"there is no task {task_id}")
        return held

    def _raise(self, verb: str, task_id: TaskId) -> None:
        self.calls.append((verb, task_id))
        if self._faults[verb]:
            raise self._faults[verb].pop(0)


class FakePipe:
    """A pipe with memory at its other end."""

    def __init__(self, request: PipeRequest, files: dict[str, bytes]) -> None:
        self.request = request
        self.windows: list[WindowSize] = []
        """The window sizes that the pipe was given."""
        self._files = files
        self._waiting: deque[bytes] = deque()
        self._news = asyncio.Event()
        match request.kind:
            case PipeKind.STAT:
                self._give(b"file" if request.path in files else b"", b"")
            case PipeKind.READ:
                self._give(files.get(request.path, b""), b"")
            case PipeKind.WRITE:
                files[request.path] = b""
            case PipeKind.RUN | PipeKind.ONE_OFF if not request.has_input:
                self._give(b"")

    async def read(self) -> Piece | None:
        """Return the data that was put or stored."""
        while not self._waiting:
            self._news.clear()
            await self._news.wait()
        data = self._waiting.popleft()
        return Piece("stdout", data) if data else None

    async def writable(self) -> None:
        """Return at once, since the pipe is never full."""

    def put(self, data: bytes) -> None:
        """Store the data, or return it to the reader."""
        if self.request.kind is PipeKind.WRITE:
            self._files[self.request.path] += data
        if not self.request.path or not data:
            self._give(data)

    async def resize(self, window: WindowSize) -> None:
        """Note the size."""
        self.windows.append(window)

    async def end(self) -> int:
        """Return 0, or 1 if there was nothing to read."""
        return int(self.request.kind is PipeKind.READ and self.request.path not in self._files)

    def _give(self, *pieces: bytes) -> None:
        """Let these pieces be read. An empty piece is the end."""
        self._waiting.extend(pieces)
        self._news.set()
