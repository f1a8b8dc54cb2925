"""Serve pipes to this node's tasks to the managers, for `exec`, `run`, `cp` and `port-forward`.

A pipe is a stream for the output, and calls that bring the input. When a manager stops reading or
loses its connection, its pipes end, and the commands that they ran are killed.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable

from meshswarm.agent.runtimes.interface import Pipe, Runtime
from meshswarm.errors import Conflict, Invalid, NotFound, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.pipe import PIECE_BYTES, PipeRequest, WindowSize

log = logging.getLogger(__name__)

METHOD = "task.pipe"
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
        endpoint.on_stream(METHOD, self._serve, roles={PeerRole.MANAGER})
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
