"""Serve the managers' requests about this node's tasks: logs, pipes and statistics."""

import asyncio
import itertools
import json
import logging
import os
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from pathlib import Path

from attrs import define, evolve

from meshswarm.agent.runtimes.interface import DamagedLog, Pipe, Runtime, RuntimeFailure
from meshswarm.agent.runtimes.log_line import LogLine, Stream
from meshswarm.agent.task_record import HeldState
from meshswarm.answers import NodeStats, TaskStats
from meshswarm.errors import Conflict, Invalid, NotFound, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.text_codes import ROTATED
from meshswarm.ids import TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.pipe import PIECE_BYTES, PipeRequest, WindowSize
from meshswarm.pacing import wall_clock
from meshswarm.pacing.wall_clock import now_ms

log = logging.getLogger(__name__)

# --- logs, for `service logs` ---------------------------------------------------------------------

LOGS_METHOD = "task.logs"

CHUNK_BYTES = 32 * 1024
CHUNK_LINES = 256
"""The size of a chunk, unless a single line is longer. Each manager on the way, and the client,
may hold a full window of chunks for each task."""

FRAME_BYTES = 70
"""The bytes that Docker's driver `json-file` adds to the JSON text of each line."""


@define
class Fullness:
    """Estimates whether a log is so long that its oldest lines may have been dropped.

    No engine says whether it has dropped lines, so this adds up the sizes of those that it has.
    """

    limit_bytes: int
    since_ms: int = 0
    until_ms: int | None = None
    """Later lines were written while the log was followed, so they do not count."""
    _size_bytes: int = 0
    _is_settled: bool = False

    def is_reached_by(self, group: Iterable[LogLine]) -> bool:
        """Count the next lines. Return True once, for the group that brings them near the limit."""
        for line in () if self._is_settled else group:
            at_ms = line.at_ms or 0
            reaches_back = not self._size_bytes and 0 <= at_ms - self.since_ms < 1_000
            if (self.since_ms and reaches_back) or at_ms > (self.until_ms or at_ms):
                self._is_settled = True
                return False
            self._size_bytes += _stored_bytes(line.text)
            if self._size_bytes >= 0.9 * self.limit_bytes:
                self._is_settled = True
                return True
        return False


def _stored_bytes(text: str) -> int:
    escaped = json.dumps(text, ensure_ascii=False).encode(errors="replace")
    return FRAME_BYTES + len(escaped) + 5 * sum(map(text.count, "<>&"))  # Go escapes these too


def serve_logs(
    endpoint: Endpoint, runtime_of: Callable[[TaskId], Runtime | None], limit_bytes: int = 10 << 20
) -> None:
    """Answer `task.logs` on this endpoint; `runtime_of` finds the runtime of a task.

    A request is {"task", "follow", "tail", "since_ms"}. Each chunk is {"stream", "lines", "at_ms",
    "times"}: successive lines of one stream, when the first one was written, and when each one was
    (None if unknown). A damaged log, or one near `limit_bytes`, gets a chunk with only a "gap".
    """

    async def answer(request: Request) -> AsyncIterator[Chunk]:
        task_id, follow, tail, since_ms = _parsed(request.body)
        runtime = runtime_of(task_id)
        if runtime is None:
            raise NotFound(f"this node does not have task {task_id}")
        fullness, count, is_full = Fullness(limit_bytes, since_ms, now_ms()), 0, False
        try:
            async for group in runtime.logs(task_id, follow=follow, tail=tail, since_ms=since_ms):
                for chunk in chunks_of(group):
                    yield chunk
                count += len(group)
                if fullness.is_reached_by(group):
                    is_full = True
                    if tail is None:
                        yield gap_chunk(ROTATED)
        except DamagedLog as damage:
            yield gap_chunk(damage.message)
        if is_full and not follow and count < (tail or 0):
            yield gap_chunk(ROTATED)

    endpoint.on_stream(LOGS_METHOD, answer, roles={PeerRole.MANAGER})


def gap_chunk(why: str) -> Chunk:
    """Return the message that says why a log may lack lines."""
    return Chunk({"stream": "stdout", "lines": [], "at_ms": None, "times": [], "gap": why})


def chunks_of(group: Iterable[LogLine]) -> Iterator[Chunk]:
    """Yield the messages that carry these lines."""
    for stream, run in _runs(group):
        texts, times = [line.text for line in run], [line.at_ms for line in run]
        yield Chunk({"stream": stream, "lines": texts, "at_ms": times[0], "times": times})


def _runs(group: Iterable[LogLine]) -> Iterator[tuple[Stream, list[LogLine]]]:
    """Yield successive lines of one stream together, as many as fit one message."""
    for stream, lines in itertools.groupby(group, key=lambda line: line.stream):
        run: list[LogLine] = []
        size = 0
        for line in lines:
            length = len(line.text.encode(errors="replace"))
            if run and (size + length > CHUNK_BYTES or len(run) == CHUNK_LINES):
                yield stream, run
                run, size = [], 0
            run.append(line)
            size += length
        yield stream, run


def _parsed(body: object) -> tuple[TaskId, bool, int | None, int]:
    match body:
        case {"task": str() as task, **rest}:
            pass
        case _:
            raise Invalid("a logs request names a task")
    match rest.get("follow", False), rest.get("tail"), rest.get("since_ms") or 0:
        case bool() as follow, (None | int()) as tail, int() as since_ms:
            if tail is not None and tail < 0:
                raise Invalid(f"cannot begin with {tail} lines")
            return TaskId(task), follow, tail, since_ms
        case _:
            raise Invalid("a logs request has follow (bool), tail and since_ms (numbers)")


# --- pipes, for `exec`, `run`, `cp` and `port-forward` --------------------------------------------
# A pipe is a stream for the output, and calls that bring the input. When a manager stops reading or
# loses its connection, its pipes end, and the commands that they ran are killed.

PIPE_METHOD = "task.pipe"
INPUT = "task.pipe.input"

MAX_PIPES = 32
"""How many pipes may be open on this node at once; further ones are refused as busy."""

WRITABLE_S = 5.0
"""How long input waits for a command that does not read. After that the sender must send it
again."""


class PipeServer:
    """The open pipes, by the manager that opened them and the name that it gave."""

    def __init__(self, endpoint: Endpoint, runtime_of: Callable[[TaskId], Runtime | None]) -> None:
        self._runtime_of = runtime_of
        self._open: dict[tuple[str, str], Pipe | None] = {}
        """The open pipes. A pipe is None while it is being opened."""
        endpoint.on_stream(PIPE_METHOD, self._serve, roles={PeerRole.MANAGER})
        endpoint.on_call(INPUT, self._put, roles={PeerRole.MANAGER})

    async def _serve(self, request: Request) -> AsyncIterator[Chunk]:
        """Open a pipe and yield its output.

        The request is {"pipe", "task", "wish"}. The first chunk is empty and says that the pipe is
        open. Then each piece of output is a chunk with the name of its stream. The last chunk is
        {"exit"} with the exit code.
        """
        match request.body:
            case {"pipe": str() as name, "task": str() as task, "wish": plain}:
                pass
            case _:
                raise Invalid("a request for a pipe has its name, a task and a wish")
        wanted: PipeRequest = codec.structure(plain, PipeRequest, lenient=True)
        key, task_id = (request.peer.id, name), TaskId(task)
        runtime = self._runtime_of(task_id)
        if runtime is None:
            raise NotFound(f"its node does not have task {task_id}, which may have ended")
        if key in self._open:
            raise Conflict(f"a pipe {name} is open already")
        if len(self._open) >= MAX_PIPES:
            raise Unavailable(f"{MAX_PIPES} pipes are open on its node", hint="try again later")
        self._open[key] = None
        try:
            async with runtime.pipe(task_id, wanted) as pipe:
                self._open[key] = pipe
                log.info(
                    "pipe opened task=%s kind=%s by=%s", task, wanted.kind.value, request.peer.name
                )
                yield Chunk()
                while (piece := await pipe.read()) is not None:
                    yield Chunk(piece.stream, (piece.data,))
                yield Chunk({"exit": await pipe.end()})
        finally:
            del self._open[key]

    async def _put(self, request: Request) -> Reply:
        """Pass input to a pipe; return whether the pipe took it.

        The request is [name, is last, [rows, columns] | None] with one piece of input. A pipe that
        has ended takes everything, since its end is on the way to the sender.
        """
        match request.body, request.payloads:
            case [str() as name, bool() as is_last, size], [bytes() as data] if (
                len(data) <= PIECE_BYTES
            ):
                pass
            case _:
                raise Invalid(f"input is [pipe, is last, size] and at most {PIECE_BYTES} bytes")
        key = (request.peer.id, name)
        pipe = self._open.get(key)
        if pipe is None:
            return Reply(True)
        if size is not None:
            await pipe.resize(_window(size))
        try:
            async with asyncio.timeout(WRITABLE_S):
                await pipe.writable()
        except TimeoutError:
            return Reply(False)
        if self._open.get(key) is pipe:  # it may have ended meanwhile
            if data:
                pipe.put(data)
            if is_last:
                pipe.put(b"")
        return Reply(True)


def _window(size: object) -> WindowSize:
    match size:
        case [int() as rows, int() as columns]:
            return WindowSize(rows=max(1, rows), columns=max(1, columns))
        case _:
            raise Invalid("a terminal's size is [rows, columns]")


# --- statistics, which are measured on request and not stored -------------------------------------

STATS_METHOD = "task.stats"

MAX_TOGETHER = 64
"""How many tasks are measured at once; older engines take a second for any number."""

MEASURE_S = 2.0
"""How long all measurements may take. Tasks that were not measured by then are left out."""

PROC = Path("/proc")


def serve_stats(endpoint: Endpoint, runtimes: Iterable[Runtime], data_dir: Path) -> None:
    """Answer `task.stats` on this endpoint with a `NodeStats`."""

    async def answer(request: Request) -> Reply:
        match request.body:
            case {"tasks": False}:
                chosen: tuple[Runtime, ...] = ()
            case _:
                chosen = tuple(runtimes)
        stats = await measured(chosen, data_dir)
        kinds = tuple(runtime.kind.value for runtime in runtimes)
        return Reply(codec.unstructure(evolve(stats, runtimes=kinds)))

    endpoint.on_call(STATS_METHOD, answer, roles={PeerRole.MANAGER})


async def measured(runtimes: Iterable[Runtime], data_dir: Path) -> NodeStats:
    """Return what this host uses now, and what each running task in these runtimes uses."""
    found: dict[str, TaskStats] = {}
    places = asyncio.Semaphore(MAX_TOGETHER)

    async def measure(runtime: Runtime, task_id: TaskId) -> None:
        async with places:
            try:
                used = await runtime.stats(task_id)
            except (
                RuntimeFailure
            ):  # the task has ended, or its engine does not answer: leave it out
                return
        found[task_id] = TaskStats(
            cpu_ns=used.cpu_ns, memory_bytes=used.memory_bytes, pids=used.pids
        )

    at_ns, busy_ns = time.monotonic_ns(), host_busy_ns((PROC / "stat").read_text())
    clock_ms = wall_clock.now_ms()
    try:
        async with asyncio.timeout(MEASURE_S), asyncio.TaskGroup() as group:
            for runtime in runtimes:
                for held in runtime.board.all():
                    if held.state is HeldState.RUNNING:
                        group.create_task(measure(runtime, held.task_id), name="measure")
                        await asyncio.sleep(
                            0
                        )  # do not start thousands of tasks in one turn of the loop
    except TimeoutError:
        pass  # report what was measured
    total, available = host_memory((PROC / "meminfo").read_text())
    return NodeStats(
        at_ns=at_ns,
        cpus=os.cpu_count() or 1,
        busy_ns=busy_ns,
        memory_bytes=total,
        memory_used_bytes=total - available,
        clock_ms=clock_ms,
        free_bytes=_free_bytes(data_dir),
        tasks=found,
    )


def _free_bytes(data_dir: Path) -> int | None:
    """Return the free space on the disk of the data directory, or None if it cannot be read."""
    try:
        disk = os.statvfs(data_dir)
    except OSError:
        return None
    return disk.f_bavail * disk.f_frsize


def host_busy_ns(text: str) -> int:
    """Return the CPU time that was not idle, summed over all CPUs, from /proc/stat."""
    ticks = [int(field) for field in text.splitlines()[0].split()[1:9]]
    idle = ticks[3] + ticks[4]
    return (sum(ticks) - idle) * (1_000_000_000 // os.sysconf("SC_CLK_TCK"))


def host_memory(text: str) -> tuple[int, int]:
    """Return the total and the available memory in bytes, from /proc/meminfo."""
    fields = dict(line.split(":", 1) for line in text.splitlines())
    sizes = [int(fields[name].split()[0]) << 10 for name in ("MemTotal", "MemAvailable")]
    return sizes[0], sizes[1]
