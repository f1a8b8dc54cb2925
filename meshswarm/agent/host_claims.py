"""Let the nodes on one host agree on what they share: ports, and an engine's networks.

A name is held by binding an abstract Unix socket. That needs no common directory, and ends with the
process. Closing the socket gives the name up.
"""

import asyncio
import errno
import hashlib
import socket

MAX_CLAIMS = 64
"""How many nodes can claim one name."""

POLL_S = 0.01


def hold(name: str) -> socket.socket | None:
    """Hold a name alone; return None if it is held already."""
    holder = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        holder.bind(_address(name))
    except OSError as error:
        holder.close()
        if error.errno != errno.EADDRINUSE:
            raise
        return None
    return holder


async def lock(name: str, timeout_s: float) -> socket.socket | None:
    """Wait until the name can be held; return None after `timeout_s`: its holder may be frozen."""
    for _ in range(round(timeout_s / POLL_S)):
        if holder := hold(name):
            return holder
        await asyncio.sleep(POLL_S)
    return hold(name)


def claim(name: str) -> socket.socket:
    """Claim a name, which others may do as well. Raises OSError."""
    for number in range(MAX_CLAIMS):
        if holder := hold(f"{name} {number}"):
            return holder
    raise OSError(errno.EUSERS, f"{MAX_CLAIMS} other nodes of this host use it")


def is_claimed(name: str) -> bool:
    """Return whether any process has a claim on the name."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as trial:
        return any(trial.connect_ex(_address(f"{name} {n}")) == 0 for n in range(MAX_CLAIMS))


def _address(name: str) -> str:
    return f"\0meshswarm/{hashlib.sha256(name.encode()).hexdigest()[:32]}"
