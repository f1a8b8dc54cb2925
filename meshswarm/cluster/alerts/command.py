"""Run a receiver's command, without a shell, and with the message on its standard input."""

import asyncio
import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from subprocess import DEVNULL, PIPE

PASSED_ON = ("PATH", "HOME", "LANG", "TZ", "http_proxy", "https_proxy", "no_proxy")
"""The variables that the command gets from the node."""

KEPT_BYTES = 16 << 10
"""How much of the end of the command's standard error is kept."""

LAST_WORDS_S = 1.0
"""How long output and exit status may take after the command has ended."""

SHORTEST_SECRET = 6
"""Arguments of this length or more are left out of errors."""


class _Watcher(asyncio.SubprocessProtocol):
    """Notes the end of the process, even if a child of it keeps the pipes open."""

    def __init__(self) -> None:
        self.errors = b""
        self.exited, self.closed = asyncio.Event(), asyncio.Event()

    def pipe_data_received(self, fd: int, data: bytes | str) -> None:
        assert isinstance(data, bytes)
        self.errors = (self.errors + data)[-KEPT_BYTES:]

    def process_exited(self) -> None:
        self.exited.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self.closed.set()


async def run(words: Sequence[str], body: bytes) -> str:
    """Return why the command failed; empty if it succeeded. A cancelled call kills the command."""
    environment = {name: os.environ[name] for name in PASSED_ON if name in os.environ}
    try:
        with open(os.memfd_create("alert"), "w+b") as message:  # noqa: ASYNC230 -- in memory
            message.write(body)
            message.seek(0)
            process, watcher = await asyncio.get_running_loop().subprocess_exec(
                _Watcher,
                *words,
                stdin=message,
                stdout=DEVNULL,
                stderr=PIPE,
                cwd="/",
                env=environment,
                start_new_session=True,
            )
    except OSError as error:
        return f"the leader cannot start {words[0]}: {error.strerror}"
    try:
        await watcher.exited.wait()
    finally:
        if not watcher.exited.is_set():
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.get_pid(), signal.SIGKILL)
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(LAST_WORDS_S):
                    await watcher.closed.wait()
        finally:
            process.close()
    return _failure(process.get_returncode() or 0, watcher.errors, words[1:])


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
