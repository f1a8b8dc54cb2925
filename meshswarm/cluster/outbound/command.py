"""Run an admin's command on the leader, without a shell, with a message on its standard input."""

import asyncio
import os
import signal
import subprocess
from collections.abc import Sequence
from contextlib import nullcontext, suppress

from meshswarm.formats.linux_calls import memfd_create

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
    try:
        process = _start(words, body, subprocess.DEVNULL if output is None else subprocess.PIPE)
    except OSError as error:
        return f"the leader cannot start {words[0]}: {error.strerror}"
    assert process.stderr is not None
    errors = b""
    with process.stderr as pipe, process.stdout or nullcontext() as printed:
        for one in filter(None, (pipe, printed)):
            os.set_blocking(one.fileno(), False)
        try:
            while process.returncode is None:
                await asyncio.sleep(LOOK_S)
                process.poll()
                with suppress(BlockingIOError):
                    errors = (errors + os.read(pipe.fileno(), KEPT_BYTES))[-KEPT_BYTES:]
                if printed is not None and output is not None:
                    with suppress(BlockingIOError):
                        output += os.read(printed.fileno(), max_output + 1)
                    if len(output) > max_output:
                        return f"the command printed more than {max_output} bytes"
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError, PermissionError):
                    os.killpg(process.pid, signal.SIGKILL)
                with suppress(subprocess.TimeoutExpired):  # it hangs in the kernel
                    await asyncio.to_thread(process.wait, KILL_S)
    return _failure(process.returncode, errors, words[1:] if hidden is None else hidden)


def _start(words: Sequence[str], body: bytes, stdout: int) -> "subprocess.Popen[bytes]":
    """Start the command. asyncio's own start would leave its children behind if cancelled."""
    with open(memfd_create("alert"), "w+b") as message:
        message.write(body)
        message.seek(0)
        return subprocess.Popen(
            words,
            stdin=message,
            stdout=stdout,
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
