"""Run another program in a process group of its own, which ends with a caller that gives up."""

import asyncio
import os
import signal
from asyncio.subprocess import STDOUT, Process
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from typing import Any

from meshswarm.formats import oom_killer
from meshswarm.formats.memory_files import in_memory
from meshswarm.model import oom_scores
from meshswarm.pacing.waiting import wait_at_most

PIECE_BYTES = 256 << 10
LOOK_S = 0.02
"""How often a `Tail` is read. So a program that floods it cannot keep the event loop busy."""


class Tail:
    """The last `size` bytes of an output. `on_more` is called whenever some have come."""

    def __init__(self, size: int) -> None:
        self.data, self._size = b"", size
        self.on_more: Callable[[], None] = lambda: None

    @contextmanager
    def pipe(self) -> Iterator[int]:
        """Yield the descriptor to write to. Nobody waits for its end, since a child may keep it."""
        ours, theirs = os.pipe()
        os.set_blocking(ours, False)
        self._follow(ours)
        try:
            yield theirs
        finally:
            self._timer.cancel()
            self._read(ours)
            os.close(ours)
            os.close(theirs)

    def _follow(self, pipe: int) -> None:
        self._timer = asyncio.get_running_loop().call_later(LOOK_S, self._follow, pipe)
        if self._read(pipe):
            self.on_more()

    def _read(self, pipe: int) -> bool:
        try:
            self.data = (self.data + os.read(pipe, PIECE_BYTES))[-self._size :]
        except BlockingIOError:
            return False
        return True


@asynccontextmanager
async def running(
    words: Sequence[str],
    given: bytes | int,
    errors: Tail | None,
    *,
    grace_s: float = 0,
    kill_s: float | None = None,
    oom_score: int = oom_scores.TASK,
    **options: Any,
) -> AsyncIterator[Process]:
    """Yield a program with `given` as its input, and await its end after the block.

    If the block fails, the group gets `grace_s` to end, and is killed. `kill_s` limits the wait for
    a program that hangs in the kernel. `oom_score` replaces the node's own score. `options` are
    those of `Popen`. Raises `OSError`.
    """
    with ExitStack() as files:
        if isinstance(given, bytes):
            given = files.enter_context(files.enter_context(in_memory(given)).open("rb")).fileno()
        options["stderr"] = files.enter_context(errors.pipe()) if errors else STDOUT
        start = asyncio.ensure_future(  # noqa: TID251 - a task group would cancel it
            asyncio.create_subprocess_exec(*words, stdin=given, start_new_session=True, **options)
        )
        try:
            process = await asyncio.shield(start)  # a cancelled start would leave children behind
            oom_killer.expose(process.pid, oom_score)
            yield process
            await _end_of(await start)
        except BaseException:
            process = await start
            try:
                if grace_s:
                    await _stop(process, signal.SIGTERM, grace_s)
            finally:
                await _stop(process, signal.SIGKILL, kill_s)
            raise


def kill(process: Process, number: int = signal.SIGKILL) -> None:
    """Send a signal to the program and its children."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, number)


async def _stop(process: Process, number: int, wait_s: float | None) -> None:
    if process.returncode is None or (process.stdout and not process.stdout.at_eof()):
        kill(process, number)
    await wait_at_most(wait_s, _end_of(process))


async def _end_of(process: Process) -> None:
    while process.stdout is not None and await process.stdout.read(PIECE_BYTES):
        pass  # asyncio reports the end only after the whole output
    await process.wait()
