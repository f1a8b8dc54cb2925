"""Run a program on the leader, without a shell, with a message on its standard input."""

import asyncio
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress

from meshswarm.errors import MeshswarmError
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
    # asyncio's own start would leave the program's children behind if cancelled.
    process = _start(
        words, body, subprocess.DEVNULL if output is None else subprocess.PIPE, variables
    )
    assert process.stderr is not None
    errors = b""
    with process.stderr as pipe, process.stdout or nullcontext() as printed:
        for one in filter(None, (pipe, printed)):
            os.set_blocking(one.fileno(), False)
        try:
            while process.returncode is None and len(output or b"") <= max_output:
                await asyncio.sleep(LOOK_S)
                process.poll()
                with suppress(BlockingIOError):
                    errors = (errors + os.read(pipe.fileno(), KEPT_BYTES))[-KEPT_BYTES:]
                if printed is not None and output is not None:
                    with suppress(BlockingIOError):
                        output += os.read(printed.fileno(), max_output + 1)
        finally:
            for number, wait_s in ((signal.SIGTERM, grace_s), (signal.SIGKILL, KILL_S)):
                if wait_s and process.returncode is None:
                    with suppress(ProcessLookupError, PermissionError):
                        os.killpg(process.pid, number)
                    with suppress(subprocess.TimeoutExpired):  # it hangs, perhaps in the kernel
                        await asyncio.to_thread(process.wait, wait_s)
    return -signal.SIGKILL if process.returncode is None else process.returncode, errors


def _start(
    words: Sequence[str], body: bytes, stdout: int, variables: Mapping[str, str] | None
) -> "subprocess.Popen[bytes]":
    with open(memfd_create("input"), "w+b") as message:
        message.write(body)
        message.seek(0)
        return subprocess.Popen(
            words,
            stdin=message,
            stdout=stdout,
            stderr=subprocess.PIPE,
            cwd=None if variables is None else "/",
            env=variables,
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
