"""Serve the output of this node's tasks to the managers, for `service logs`."""

import itertools
import json
from collections.abc import AsyncIterator, Callable, Iterable, Iterator

from attrs import define

from meshswarm.agent.runtimes.interface import DamagedLog, LogLine, Runtime, Stream
from meshswarm.errors import Invalid, NotFound
from meshswarm.formats.text_codes import ROTATED
from meshswarm.ids import TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import PeerRole
from meshswarm.mesh.requests import Chunk, Request
from meshswarm.pacing.wall_clock import now_ms

METHOD = "task.logs"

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
                        yield _gap(ROTATED)
        except DamagedLog as damage:
            yield _gap(damage.message)
        if is_full and not follow and count < (tail or 0):
            yield _gap(ROTATED)

    endpoint.on_stream(METHOD, answer, roles={PeerRole.MANAGER})


def _gap(why: str) -> Chunk:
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
