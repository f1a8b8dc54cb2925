"""Run a program on the leader, without a shell, with a message on its standard input."""

import asyncio
import os
import signal
import subprocess
from asyncio.subprocess import STDOUT, Process
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from typing import Any

from meshswarm.errors import MeshswarmError
from meshswarm.formats import oom_killer
from meshswarm.formats.linux_calls import in_memory
from meshswarm.model import oom_scores
from meshswarm.pacing.waiting import wait_at_most

PASSED_ON = ("PATH", "HOME", "LANG", "TZ", "http_proxy", "https_proxy", "no_proxy")
"""The variables that the command gets from the node."""

KEPT_BYTES = 64 << 10
"""How much of the end of the command's standard error is kept."""


KILL_S = 1.0
"""How long a killed command may take to end."""

SHORTEST_SECRET = 6
"""Arguments of this length or more are left out of errors."""


async def run(
    words: Sequence[str],
    body: bytes,
    *,
    output: bytearray | None = None,
    max_output: int = KEPT_BYTES,
    hidden: Sequence[str] | None = None,
) -> str:
    """Return why the command failed; empty if it succeeded. A cancelled call kills the command.

    `output` gets the standard output; a command that prints more than `max_output` bytes fails.
    Errors leave out the words in `hidden`, by default the arguments.
    """
    variables = {name: os.environ[name] for name in PASSED_ON if name in os.environ}
    try:
        code, errors = await _run(words, body, output, max_output, variables)
    except OSError as error:
        return f"the leader cannot start {words[0]}: {error.strerror}"
    if output is not None and len(output) > max_output:
        return f"the command printed more than {max_output} bytes"
    return _failure(code, errors, words[1:] if hidden is None else hidden)


async def output_of(words: Sequence[str], body: bytes, limit_s: float, grace_s: float = 0) -> bytes:
    """Return the output of one of our own programs. Raises `MeshswarmError` if it fails."""
    output = bytearray()
    try:
        async with asyncio.timeout(limit_s):
            code, errors = await _run(words, body, output, 16 * KEPT_BYTES, None, grace_s)
    except TimeoutError:
        raise MeshswarmError(f"it took longer than {limit_s:g} s") from None
    except OSError as error:
        raise MeshswarmError(f"it cannot start: {error.strerror}") from error
    if code:
        last = errors.decode(errors="replace").strip().rpartition("\n")[2]
        raise MeshswarmError(last or f"exit code {code}")
    return bytes(output)


async def _run(
    words: Sequence[str],
    body: bytes,
    output: bytearray | None,
    max_output: int,
    variables: Mapping[str, str] | None,
    grace_s: float = 0,
) -> tuple[int, bytes]:
    """Return the exit code, and the end of the standard error.

    Too much output, or cancelling, ends the program's whole group; `grace_s` lets it clean up.
    """
    errors, printed = Tail(KEPT_BYTES), Tail(max_output + 1)
    with nullcontext(subprocess.DEVNULL) if output is None else printed.pipe() as stdout:
        options: dict[str, Any] = {
            "stdout": stdout,
            "env": variables,
            "cwd": None if variables is None else "/",
        }
        async with running(words, body, errors, grace_s=grace_s, kill_s=KILL_S, **options) as one:
            printed.on_more = lambda: kill(one) if len(printed.data) > max_output else None
    if output is not None:
        output += printed.data
    return one.returncode or 0, errors.data


def _failure(code: int, errors: bytes, arguments: Sequence[str]) -> str:
    if not code:
        return ""
    text = errors.decode(errors="replace")
    for word in sorted(arguments, key=len, reverse=True):
        if len(word) >= SHORTEST_SECRET:
            text = text.replace(word, "...")
    last = "".join(filter(str.isprintable, text.strip().rpartition("\n")[2]))
    end = f"exited with code {code}" if code > 0 else f"was ended by signal {-code}"
    return f"the command {end}: {last}" if last else f"the command {end}"


# --- a process group of its own, which ends when the caller gives up ------------------------------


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
