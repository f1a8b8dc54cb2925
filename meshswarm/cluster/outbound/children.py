"""Have a child process do work that must not hold up or end the manager.

The child gets no key of the mesh and none of the manager's settings. It may reach the cluster over
a socket pair, where its requests count as those of a client. `actions.child` is the other side.
"""

import asyncio
import json
import logging
import os
import socket
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, nullcontext
from subprocess import PIPE
from typing import Any

from attrs import frozen

from meshswarm.cluster.outbound.command import running
from meshswarm.errors import MeshswarmError, Unavailable, from_wire
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Peer

log = logging.getLogger("meshswarm.children")

MAX_MEMORY_BYTES = 2 << 30
MAX_OUTPUT_BYTES = 4 << 20

_KEPT_VARIABLES = ("LD_LIBRARY_PATH", "PYTHONHOME", "PYTHONDONTWRITEBYTECODE", "PATH", "TMPDIR")
"""The variables that Python needs to start, to find programs and to write large files."""

Take = Callable[[str, Any], Awaitable[None]]
"""Takes the kind and the value of one result."""


class ChildDied(MeshswarmError):
    """The child has ended without a result or a refusal."""


@frozen
class Work:
    """A kind of work that the child knows, its name in messages, and its time limit."""

    name: str
    noun: str
    seconds: int


@frozen
class Acting:
    """How a child reaches the cluster: through this manager, with the rights of `client`."""

    endpoint: Endpoint
    manager: tuple[str, bytes]
    """The manager's name and public key."""
    client: Peer

    @property
    def order(self) -> dict[str, object]:
        """Return the part of an order that tells the child who it is."""
        (name, key), client = self.manager, self.client
        return {
            "manager": [name, key.decode()],
            "client": [client.name, client.public_key.decode(), codec.unstructure(client.access)],
        }


async def run_work(
    program: Sequence[str],
    work: Work,
    order: Mapping[str, object],
    take: Take,
    acting: Acting | None = None,
) -> None:
    """Have the program do the work, and hand each result to `take`. Cancelling kills the child.

    Raises the child's refusal, `ChildDied`, or `TimeoutError` after the work's time limit.
    """
    ours, theirs = socket.socketpair()
    receipts, their_receipts = socket.socketpair()
    passed = {"socket": theirs.fileno(), "receipts": their_receipts.fileno()}
    limits = {"seconds": work.seconds, "bytes": MAX_MEMORY_BYTES}
    frame = {"work": work.name, **passed, **(acting.order if acting else {})}
    kept = {name: os.environ[name] for name in _KEPT_VARIABLES if name in os.environ}
    kept |= {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path)), "HOME": os.devnull}
    options: dict[str, Any] = {"env": kept, "cwd": "/", "pass_fds": tuple(passed.values())}
    given = json.dumps({**order, **limits, **frame}).encode()
    start = running(program, given, None, stdout=PIPE, limit=MAX_OUTPUT_BYTES, **options)
    with ours, theirs, receipts, their_receipts:
        async with AsyncExitStack() as stack:
            try:
                child = await stack.enter_async_context(start)
            except OSError as error:
                raise Unavailable(
                    f"the manager cannot start a process: {error.strerror}"
                ) from error
            theirs.close()
            link = acting.endpoint.link_over(ours, acting.client) if acting else nullcontext()
            async with asyncio.timeout(work.seconds), link:
                await _read(child, work, take, receipts)


async def _read(
    child: asyncio.subprocess.Process, work: Work, take: Take, receipts: socket.socket
) -> None:
    """Read the child's results to its end. `waiting` gets a receipt once all before it is taken."""
    assert child.stdout is not None, "its output is a pipe"
    left, stray = MAX_OUTPUT_BYTES, b""
    while True:
        try:
            line = await child.stdout.readline()
        except ValueError:  # a single line is beyond the limit
            line, left = b"", -1
        if (left := left - len(line)) < 0:
            raise Unavailable(f"the {work.noun} is too large to show", hint="use the command line")
        if not line:
            break
        if not (line.startswith(b'["') and line.endswith(b"]\n")):
            stray = (stray + line)[-4_096:]
            continue
        kind, value = json.loads(line)
        if kind == "error":
            raise from_wire(value)
        if kind == "waiting":
            receipts.send(b".")
        else:
            await take(kind, value)
        await asyncio.sleep(0)  # lines that are there already would not let the loop turn
    if code := await child.wait():
        log.error("a %s failed code=%s output=%r", work.noun, code, stray)
        raise ChildDied(f"the {work.noun} failed", hint="the manager's log has the details")
