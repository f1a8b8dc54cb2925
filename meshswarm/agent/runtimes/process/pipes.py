"""Open pipes to plain processes: `exec_helper` is at the other end, over pipes or a terminal.

This needs no threads: the descriptors do not block, and the event loop says when to try again.
Input that the command does not read waits in memory, up to `INPUT_BYTES`. Output waits in the
kernel until somebody reads it, and so does the command.
"""

import asyncio
import contextlib
import json
import os
import pty
import subprocess
import sys
import termios
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.interface import Piece, RuntimeFailure
from meshswarm.agent.runtimes.log_line import Stream
from meshswarm.agent.runtimes.process.launch_spec import Launch
from meshswarm.agent.runtimes.subprocesses import watch_end
from meshswarm.formats.linux_calls import memfd_create
from meshswarm.model.pipe import PIECE_BYTES, PipeKind, PipeRequest, WindowSize
from meshswarm.model.task import Reason

PROGRAM = str(Path(__file__).with_name("exec_helper.py"))

INPUT_BYTES = 256 * 1024
"""How many bytes of input are accepted before the command has read them."""

END_OF_INPUT = b"\x04"
"""The byte (Ctrl-D) that ends the input of a terminal."""


@asynccontextmanager
async def opened(launch: Launch, request: PipeRequest) -> AsyncIterator[ProcessPipe]:
    """Open a pipe to a new process. When the block is left, its whole session is killed."""
    with contextlib.ExitStack() as ours:
        try:
            pipe = _started(launch, request, ours)
        except OSError as error:
            message = f"cannot start a process: {error.strerror}"
            raise RuntimeFailure(Reason.START_FAILED, message) from error
        try:
            yield pipe
        finally:
            pipe.close()


def _started(launch: Launch, request: PipeRequest, ours: contextlib.ExitStack) -> ProcessPipe:
    """Start `exec_helper`. `ours` later closes this side's descriptors."""
    has_input = request.has_input or request.kind is PipeKind.WRITE
    with contextlib.ExitStack() as theirs:
        request_file = _open(theirs, memfd_create("pipe"))
        words = {
            "kind": "run" if request.kind is PipeKind.ONE_OFF else request.kind.value,
            "path": request.path,
            "has_terminal": request.window is not None,
            "launch": launch.as_json(),
        }
        os.write(request_file, json.dumps(words).encode())
        os.lseek(request_file, 0, os.SEEK_SET)
        if request.window is not None:
            master, slave = pty.openpty()
            _open(ours, master), _open(theirs, slave)
            termios.tcsetwinsize(master, (request.window.rows, request.window.columns))
            ends = (slave, slave, slave)
            writer = os.dup(master)
            outputs: dict[Stream, int] = {"stdout": master}
        else:
            stdin, writer = os.pipe2(os.O_CLOEXEC)
            stdout_reader, stdout = os.pipe2(os.O_CLOEXEC)
            stderr_reader, stderr = os.pipe2(os.O_CLOEXEC)
            ends = (_open(theirs, stdin), _open(theirs, stdout), _open(theirs, stderr))
            outputs = {
                "stdout": _open(ours, stdout_reader),
                "stderr": _open(ours, stderr_reader),
            }
        process = subprocess.Popen(
            [sys.executable, "-I", "-S", PROGRAM, str(request_file)],
            stdin=ends[0],
            stdout=ends[1],
            stderr=ends[2],
            pass_fds=(request_file,),
            cwd="/",
            env={},
            start_new_session=True,
        )
    pipe = ProcessPipe(process, outputs, writer)
    if not has_input and request.window is None:
        pipe.put(b"")
    return pipe


def _open(stack: contextlib.ExitStack, descriptor: int) -> int:
    stack.callback(os.close, descriptor)
    return descriptor


class ProcessPipe:
    """The agent's side of the pipe."""

    def __init__(
        self, process: subprocess.Popen[bytes], outputs: dict[Stream, int], writer: int
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._process = process
        self._mark = procfs.mark_of(process.pid)
        self._outputs = outputs
        self._writer: int | None = writer
        self._waiting: deque[bytes] = deque()
        self._is_writable = asyncio.Event()
        self._is_writable.set()
        self._news = asyncio.Event()
        for descriptor in (*outputs.values(), writer):
            os.set_blocking(descriptor, False)
        self._ended = watch_end(process)
        self._ended.add_done_callback(lambda _: self._news.set())

    async def read(self) -> Piece | None:
        """Return the next output, from either stream in turn. Once the command has ended, do not
        wait for more."""
        while True:
            is_over = self._ended.done()
            for stream, descriptor in list(self._outputs.items()):
                data = _read(descriptor)
                if data:
                    self._outputs[stream] = self._outputs.pop(stream)  # the other stream is next
                    return Piece(stream, data)
                if data is not None:
                    del self._outputs[stream]
            if is_over or (not self._outputs and self._ended.done()):
                return None
            await self._wait()

    async def _wait(self) -> None:
        """Wait until there is something to read, or until the command has ended."""
        self._news.clear()
        if self._ended.done():
            return
        watched = list(self._outputs.values())
        for descriptor in watched:
            self._loop.add_reader(descriptor, self._news.set)
        try:
            await self._news.wait()
        finally:
            for descriptor in watched:
                self._loop.remove_reader(descriptor)

    async def writable(self) -> None:
        """Wait until less than `INPUT_BYTES` of input is waiting."""
        await self._is_writable.wait()

    def put(self, data: bytes) -> None:
        """Write the input as soon as the command reads."""
        if self._writer is None:
            return
        self._waiting.append(data)
        self._write()

    async def resize(self, window: WindowSize) -> None:
        """Resize the terminal; the kernel tells the command by SIGWINCH."""
        descriptor = self._outputs.get("stdout")
        if descriptor is not None and os.isatty(descriptor):
            termios.tcsetwinsize(descriptor, (window.rows, window.columns))

    async def end(self) -> int:
        """Wait for the command's end and return its exit code."""
        await asyncio.shield(self._ended)
        code = self._process.returncode
        return code if code >= 0 else 128 - code

    def close(self) -> None:
        """Kill what still runs, and close the input."""
        self._stop_writing()
        if self._mark is not None:
            procfs.kill_session(self._mark)

    def _write(self) -> None:
        """Write the waiting input as far as possible."""
        while self._waiting and self._writer is not None:
            data = self._waiting.popleft()
            if not data and not os.isatty(self._writer):
                self._stop_writing()
                return
            try:
                written = os.write(self._writer, data or END_OF_INPUT)
            except BlockingIOError:
                written = 0
            except OSError:  # nobody reads any more
                self._stop_writing()
                return
            if written < len(data or END_OF_INPUT):
                self._waiting.appendleft(data[written:])
                break
        if self._waiting and self._writer is not None:
            self._loop.add_writer(self._writer, self._write)
        elif self._writer is not None:
            self._loop.remove_writer(self._writer)
        is_full = sum(map(len, self._waiting)) >= INPUT_BYTES
        self._is_writable.clear() if is_full else self._is_writable.set()

    def _stop_writing(self) -> None:
        self._waiting.clear()
        self._is_writable.set()
        if self._writer is not None:
            self._loop.remove_writer(self._writer)
            os.close(self._writer)
            self._writer = None


def _read(descriptor: int) -> bytes | None:
    """Return the available output; None if there is none yet, and b"" if there will be no more."""
    try:
        return os.read(descriptor, PIECE_BYTES)
    except BlockingIOError:
        return None
    except OSError:  # a terminal whose last user has gone
        return b""
