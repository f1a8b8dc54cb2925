"""Open pipes to containers: exec sessions, archives of files, and connections to ports.

The SDK blocks. So a pipe reads in one of the runtime's threads and writes in a thread of its own.
Closing the socket wakes both.
"""

import asyncio
import contextlib
import functools
import queue
import socket
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Self

from meshswarm.agent.network.programs import inside
from meshswarm.agent.probes.verdicts import LOOPBACK, address_of
from meshswarm.agent.runtimes import port_pipe, procfs
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.engine.exec_socket import ExecSocket
from meshswarm.agent.runtimes.interface import (
    MAX_EXEC_OUTPUT,
    Executed,
    Piece,
    Pipe,
    RuntimeFailure,
)
from meshswarm.agent.runtimes.subprocesses import TIMED_OUT
from meshswarm.agent.task_record import Held
from meshswarm.model.pipe import PIECE_BYTES, PipeKind, PipeRequest, WindowSize
from meshswarm.model.task import Reason

MAX_INPUTS = 4
"""How many pieces of input are accepted before the command, or the engine, has read them."""

CODE_POLL_S = 0.02
CODE_POLLS = 250
"""How many times the engine is asked for the exit code of a command whose output has ended, or for
the process of a command that must be killed. `CODE_POLL_S` is the pause between two questions."""

CODE_UNKNOWN = 255


@asynccontextmanager
async def opened(
    engine: Engine,
    pool: Calls,
    container: str,
    request: PipeRequest,
    options: Mapping[str, Any] | None = None,
) -> AsyncIterator[Pipe]:
    """Open a pipe to this container. `pool` has the threads that wait for output.

    If the command still runs at the end, the agent kills it itself, since the engine has no call
    for that. If the engine is on another host, or if the agent is not root, the command keeps
    running.
    """
    if request.kind is not PipeKind.RUN:
        inputs = Inputs()
        try:
            yield ArchivePipe(pool, _archive(engine, container, request, inputs), inputs)
        finally:
            inputs.put(b"")
        return
    made, connection = await pool.run(engine.open_exec, container, request, options)
    try:
        with CommandPipe(engine, pool, made, connection) as command:
            yield command
    finally:
        await pool.run(_kill, engine, container, made)


async def execute(
    engine: Engine,
    pool: Calls,
    container: str,
    argv: Sequence[str],
    timeout_s: float,
    options: Mapping[str, Any] | None = None,
) -> Executed:
    """Run a command to its end, or kill it after `timeout_s`, so that none blocks a thread forever.

    :raises RuntimeFailure: also if the engine has not started the command by then.
    """
    request = PipeRequest(kind=PipeKind.RUN, argv=tuple(argv))
    output, has_begun = bytearray(), False
    try:
        async with (
            asyncio.timeout(timeout_s),
            opened(engine, pool, container, request, options) as pipe,
        ):
            has_begun = True
            while (piece := await pipe.read()) is not None:
                output += piece.data[: MAX_EXEC_OUTPUT - len(output)]
            return Executed(code=await pipe.end(), output=output.decode(errors="replace"))
    except TimeoutError:
        if not has_begun:
            message = f"the engine began no command within {timeout_s:g} s"
            raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, message) from None
        return Executed(code=TIMED_OUT, output=f"took longer than {timeout_s:g} s")


def dial(engine: Engine, held: Held, port: int) -> socket.socket:
    """Connect to a port from inside the container's network namespace. Raises `OSError`.

    An agent that cannot enter the namespace connects from its host, as probes do.
    """
    found = engine.inspect(held.runtime_id)
    if found is None or not found["State"]["Running"]:
        raise RuntimeFailure(Reason.START_FAILED, f"task {held.task_id} does not run")
    process = Path(f"/proc/{found['State']['Pid']}")
    addresses = [(host, port) for host in (LOOPBACK, "::1", held.address) if host]
    with (
        contextlib.suppress(PermissionError, FileNotFoundError),
        (process / "ns/net").open("rb") as namespace,
    ):
        if held.runtime_id in (process / "cgroup").read_text():  # the engine may be remote
            return inside(namespace.fileno(), lambda: port_pipe.connect(addresses))
    return port_pipe.connect([address_of(held, port)])


def _begin[T](work: Callable[[], T]) -> Future[T]:
    """Run `work` in a thread of its own. The process can end without waiting for it."""
    done: Future[T] = Future()

    def carry_out() -> None:
        try:
            done.set_result(work())
        except BaseException as error:  # noqa: BLE001 -- whoever asks for the result gets it
            done.set_exception(error)

    threading.Thread(target=carry_out, name="docker-pipe", daemon=True).start()
    return done


def _archive(
    engine: Engine, container: str, request: PipeRequest, inputs: Inputs
) -> Callable[[], Iterator[bytes]]:
    """Return the function that a thread runs for the request, and that yields its result in
    pieces."""
    match request.kind:
        case PipeKind.STAT:
            return functools.partial(engine.stat, container, request.path)
        case PipeKind.READ:
            return functools.partial(engine.read_files, container, request.path, PIECE_BYTES)
        case _:
            return functools.partial(engine.write_files, container, request.path, inputs.taken)


def _kill(engine: Engine, container: str, made: str) -> None:
    """Kill the exec session's command, if it is certain to be a process of this host."""
    with contextlib.suppress(RuntimeFailure, OSError):
        inspected = engine.look_at_exec(made)
        for _ in range(CODE_POLLS - 1):
            if inspected["Pid"] or not inspected["Running"]:
                break
            time.sleep(CODE_POLL_S)  # output can arrive before the engine knows the process
            inspected = engine.look_at_exec(made)
        if inspected["Running"] and inspected["Pid"]:
            mark = procfs.mark_of(inspected["Pid"])
            if mark and container in Path(f"/proc/{mark.pid}/cgroup").read_text():
                procfs.kill_session(mark)


class Inputs:
    """Passes pieces of input from the event loop to a thread. An empty piece is the last."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._pieces: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        self._untaken = 0
        self._is_writable = asyncio.Event()
        self._is_writable.set()

    async def writable(self) -> None:
        """Wait until another piece may be put."""
        await self._is_writable.wait()

    def put(self, data: bytes) -> None:
        """Pass a piece to the thread."""
        self._count(1)
        self._pieces.put(data)

    def taken(self) -> Iterator[bytes]:
        """Yield the pieces up to the last one. The thread calls this."""
        while data := self._pieces.get():
            yield data
            with contextlib.suppress(RuntimeError):  # the loop is closed: nobody waits to write
                self._loop.call_soon_threadsafe(self._count, -1)

    def _count(self, change: int) -> None:
        self._untaken += change
        if self._untaken < MAX_INPUTS:
            self._is_writable.set()
        else:
            self._is_writable.clear()


class CommandPipe:
    """A pipe to a command's input and output, or to its terminal."""

    def __init__(self, engine: Engine, pool: Calls, made: str, connection: ExecSocket) -> None:
        self.inputs = Inputs()
        self._engine = engine
        self._pool = pool
        self._made = made
        self._connection = connection

    def __enter__(self) -> Self:
        """Begin to pass input on."""
        _begin(functools.partial(self._connection.write_all, self.inputs.taken))
        return self

    def __exit__(self, *_: object) -> None:
        """Close the connection."""
        self.inputs.put(b"")
        self._connection.close()

    async def read(self) -> Piece | None:
        """Return the next output."""
        return await self._pool.run(self._connection.read)

    async def writable(self) -> None:
        """Wait until the command has read enough input."""
        await self.inputs.writable()

    def put(self, data: bytes) -> None:
        """Pass input to the thread that writes."""
        self.inputs.put(data)

    async def resize(self, window: WindowSize) -> None:
        """Resize the terminal; the engine tells the command."""
        await self._pool.run(self._engine.resize_exec, self._made, window)

    async def end(self) -> int:
        """Return the exit code, which the engine knows shortly after the end of the output."""
        for _ in range(CODE_POLLS):
            inspected = await self._pool.run(self._engine.look_at_exec, self._made)
            if not inspected["Running"] and inspected["ExitCode"] is not None:
                return int(inspected["ExitCode"])
            await asyncio.sleep(CODE_POLL_S)
        return CODE_UNKNOWN


class ArchivePipe:
    """A pipe that carries an archive, in one direction."""

    def __init__(self, pool: Calls, start: Callable[[], Iterator[bytes]], inputs: Inputs) -> None:
        self._pool = pool
        self._inputs = inputs
        self._pieces = _begin(start)
        self._code = 0

    async def read(self) -> Piece | None:
        """Return the archive's next bytes. While an archive is written, return only an error."""
        if self._code:
            return None
        try:
            data = await self._pool.run(self._next)
        except RuntimeFailure as failure:
            self._code = 1
            return Piece("stderr", failure.message.encode())
        return Piece("stdout", data) if data else None

    def _next(self) -> bytes:
        return next(self._pieces.result(), b"")

    async def writable(self) -> None:
        """Wait until the engine has read enough input."""
        await self._inputs.writable()

    def put(self, data: bytes) -> None:
        """Pass input to the thread that sends it."""
        self._inputs.put(data)

    async def resize(self, window: WindowSize) -> None:
        """Do nothing, since an archive has no terminal."""

    async def end(self) -> int:
        """Return 0 if the transfer succeeded, or else 1."""
        return self._code
