"""Run a program on the leader, without a shell, with a message on its standard input."""

import asyncio
import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from typing import Any

from meshswarm.cluster.outbound.runner import Tail, kill, running
from meshswarm.errors import MeshswarmError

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
