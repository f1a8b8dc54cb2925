"""Let the nodes of one cluster on one host listen on the same port.

SO_REUSEPORT alone would also share the port with another cluster, or with any program of the same
user that sets the option. So a netserver holds a claim beside each port: an abstract Unix socket,
which ends with its process. It joins a taken port only if its own cluster has a claim.
"""

import asyncio
import contextlib
import errno
import os
import socket

from meshswarm.agent.network.netserver import sockets
from meshswarm.model.network import Protocol

MAX_SHARERS = 64
"""How many nodes can listen on one port."""

LOCK_TRIES, LOCK_PAUSE_S = 100, 0.01


async def listen(
    port: int, protocol: Protocol, cluster_id: str, stack: contextlib.ExitStack
) -> socket.socket:
    """Listen on a shared port, and put its claim on `stack`. Raises OSError."""
    prefix = f"\0meshswarm/{os.geteuid()}/{port}/{protocol.value}"
    claims = [f"{prefix}/{cluster_id[:64]}/{number}" for number in range(MAX_SHARERS)]
    with await _lock(prefix):
        if not any(map(_is_held, claims)):
            sockets.listen(port, protocol).close()  # raises if any program has the port
        claim = next(filter(None, map(_hold, claims)), None)
        if claim is None:
            raise OSError(errno.EADDRINUSE, f"{MAX_SHARERS} other nodes listen on it")
        stack.enter_context(claim)
        return sockets.listen(port, protocol, is_shared=True)


async def _lock(name: str) -> socket.socket:
    for _ in range(LOCK_TRIES):
        if lock := _hold(name):
            return lock
        await asyncio.sleep(LOCK_PAUSE_S)
    raise OSError(errno.EBUSY, "Another node is opening it")


def _hold(name: str) -> socket.socket | None:
    """Return a socket with this name; None if another socket has the name."""
    try:
        with sockets.closed_on_error(socket.AF_UNIX, socket.SOCK_DGRAM) as holder:
            holder.bind(name)
            return holder
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return None


def _is_held(name: str) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as trial:
        return trial.connect_ex(name) == 0
