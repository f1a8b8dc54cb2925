"""Run the command line in a child process that acts as the caller.

So a button is the very command that it names, and no Compose file or simulation can hold up or end
the manager. The child gets no key and none of the manager's variables. It reaches the cluster over
a socket pair, where its requests count as the caller's.
"""

import asyncio
import json
import logging
import os
import signal
import socket
import sys
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any
from weakref import WeakKeyDictionary

from attrs import frozen

from meshswarm.actions.events import Level, Notice
from meshswarm.api.backend import Backend
from meshswarm.errors import MeshswarmError, Unavailable, from_wire
from meshswarm.mesh.peers import Peer

log = logging.getLogger("meshswarm.api")

MAX_AT_ONCE = 3
"""The number of children for each kind of work, so that no forecast keeps a button waiting."""

MAX_MEMORY_BYTES = 2 << 30
MAX_OUTPUT_BYTES = 4 << 20

PROGRAM = (sys.executable, "-P", "-m", "meshswarm.cli.for_dashboard")

_KEPT_VARIABLES = ("LD_LIBRARY_PATH", "PYTHONHOME", "PYTHONDONTWRITEBYTECODE")
"""The variables that Python itself may need."""


@frozen
class Work:
    """A kind of work that the child knows, its name in messages, and its time limit."""

    name: str
    noun: str
    seconds: int


COMMAND = Work("command", "command", 60)
WHAT_IF = Work("what-if", "forecast", 180)
PLAN = Work("plan", "plan", 180)
LOG_SEARCH = Work("logs", "log request", 60)
DEPLOY = Work("deploy", "deploy", 420)

Take = Callable[[str, Any], Awaitable[None]]
"""Takes the kind and the value of one result. The value of the kind `notice` is a `Notice`."""

_running: WeakKeyDictionary[Backend, Counter[Work]] = WeakKeyDictionary()


async def run_child(
    backend: Backend, caller: Peer, work: Work, order: Mapping[str, object], take: Take
) -> None:
    """Have a child do the work, and hand each result to `take`. Cancelling kills the child.

    Raises the child's refusal, or `Unavailable` if the work is beyond a limit.
    """
    running = _running.setdefault(backend, Counter())
    if running[work] >= MAX_AT_ONCE:
        raise Unavailable(
            f"{backend.settings.node.name} is busy with {MAX_AT_ONCE} other {work.noun}s",
            hint="try again in a moment",
        )
    running[work] += 1
    try:
        async with asyncio.timeout(work.seconds), _child(backend, caller, work, order) as child:
            await _read(child, work, take)
    except TimeoutError:
        raise Unavailable(
            f"the {work.noun} was ended after {work.seconds} s",
            hint="the command line has no such limit; `meshswarm cluster log` shows what changed",
        ) from None
    finally:
        running[work] -= 1


@asynccontextmanager
async def _child(
    backend: Backend, caller: Peer, work: Work, order: Mapping[str, object]
) -> AsyncIterator[asyncio.subprocess.Process]:
    ours, theirs = socket.socketpair()
    me = backend.settings.me
    frame = {
        "work": work.name,
        "seconds": work.seconds,
        "bytes": MAX_MEMORY_BYTES,
        "socket": theirs.fileno(),
        "manager": [me.name, me.public_key.decode()],
        "member": caller.id,
    }
    with ours, theirs:
        child = await _started(theirs)
        theirs.close()
        assert child.stdin is not None, "its input is a pipe"
        try:
            child.stdin.write(json.dumps({**order, **frame}).encode())
            child.stdin.close()
            async with backend.endpoint.link_over(ours, caller):
                yield child
        finally:
            if child.returncode is None:
                with suppress(ProcessLookupError):  # `child.kill` would reap it before asyncio does
                    os.kill(child.pid, signal.SIGKILL)
            assert child.stdout is not None, "its output is a pipe"
            await child.stdout.read()  # the pipe closes only once it is empty
            await child.wait()


async def _started(theirs: socket.socket) -> asyncio.subprocess.Process:
    kept = {name: os.environ[name] for name in _KEPT_VARIABLES if name in os.environ}
    path = os.pathsep.join(map(os.path.abspath, sys.path))
    try:
        return await asyncio.create_subprocess_exec(
            *PROGRAM,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            pass_fds=(theirs.fileno(),),
            env=kept | {"PYTHONPATH": path, "HOME": os.devnull},
            cwd="/",
            start_new_session=True,
            limit=MAX_OUTPUT_BYTES,
        )
    except OSError as error:
        raise Unavailable(f"the manager cannot start a process: {error.strerror}") from error


async def _read(child: asyncio.subprocess.Process, work: Work, take: Take) -> None:
    """Read the child's results until it ends."""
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
        await take(kind, Notice(Level(value[0]), value[1]) if kind == "notice" else value)
        await asyncio.sleep(0)  # lines that are there already would not let the loop turn
    if code := await child.wait():
        log.error("a %s of the dashboard failed code=%s output=%r", work.noun, code, stray)
        raise MeshswarmError(f"the {work.noun} failed", hint="the manager's log has the details")
