"""Run a receiver's command, without a shell, and with the message on its standard input."""

import asyncio
import os
import signal
import subprocess
from collections.abc import Sequence
from contextlib import suppress

PASSED_ON = ("PATH", "HOME", "LANG", "TZ", "http_proxy", "https_proxy", "no_proxy")
"""The variables that the command gets from the node."""

KEPT_BYTES = 64 << 10
"""How much of the end of the command's standard error is kept."""

LOOK_S = 0.02
"""How often a running command is checked. A child of it may keep its pipe open after its end."""

KILL_S = 1.0
"""How long a killed command may take to end."""

SHORTEST_SECRET = 6
"""Arguments of this length or more are left out of errors."""


async def run(words: Sequence[str], body: bytes) -> str:
    """Return why the command failed; empty if it succeeded. A cancelled call kills the command."""
    try:
        process = _start(words, body)
    except OSError as error:
        return f"the leader cannot start {words[0]}: {error.strerror}"
    assert process.stderr is not None
    errors = b""
    with process.stderr as pipe:
        os.set_blocking(pipe.fileno(), False)
        try:
            while process.returncode is None:
                await asyncio.sleep(LOOK_S)
                process.poll()
                with suppress(BlockingIOError):
                    errors = (errors + os.read(pipe.fileno(), KEPT_BYTES))[-KEPT_BYTES:]
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(process.pid, signal.SIGKILL)
                with suppress(subprocess.TimeoutExpired):  # it hangs in the kernel
                    await asyncio.to_thread(process.wait, KILL_S)
    return _failure(process.returncode, errors, words[1:])


def _start(words: Sequence[str], body: bytes) -> "subprocess.Popen[bytes]":
    """Start the command. asyncio's own start would leave its children behind if cancelled."""
    with open(os.memfd_create("alert"), "w+b") as message:
        message.write(body)
        message.seek(0)
        return subprocess.Popen(
            words,
            stdin=message,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            cwd="/",
            env={name: os.environ[name] for name in PASSED_ON if name in os.environ},
            start_new_session=True,
        )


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
