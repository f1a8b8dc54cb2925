"""Serve the output of this node's tasks to the managers, for `service logs`."""

import itertools
from collections.abc import AsyncIterator, Callable, Iterable, Iterator

from meshswarm.agent.runtimes.interface import LogLine, Runtime, Stream
from meshswarm.errors import Invalid, NotFound
from meshswarm.ids import TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import PeerRole
from meshswarm.mesh.requests import Chunk, Request

METHOD = "task.logs"

CHUNK_BYTES = 32 * 1024
CHUNK_LINES = 256
"""The size of a chunk, unless a single line is longer. Each manager on the way, and the client,
may hold a whole window of chunks for each task."""


def serve_logs(endpoint: Endpoint, runtime_of: Callable[[TaskId], Runtime | None]) -> None:
    """Answer `task.logs` on this endpoint; `runtime_of` finds the runtime of a task.

    A request is {"task", "follow", "tail", "since_ms"}. Each chunk is {"stream", "lines", "at_ms",
    "times"}: successive lines of one stream, when the first one was written, and when each one was
    (None if unknown).
    """

    async def answer(request: Request) -> AsyncIterator[Chunk]:
        task_id, follow, tail, since_ms = _parsed(request.body)
        runtime = runtime_of(task_id)
        if runtime is None:
            raise NotFound(f"this node does not have task {task_id}")
        async for group in runtime.logs(task_id, follow=follow, tail=tail, since_ms=since_ms):
            for chunk in chunks_of(group):
                yield chunk

    endpoint.on_stream(METHOD, answer, roles={PeerRole.MANAGER})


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
