"""Read from /proc on which TCP ports a container listens.

A connection would not tell: the engine's proxy accepts it for a published port, and the host cannot
reach the containers of a rootless engine.
"""

import struct
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import islice, takewhile
from pathlib import Path

Listener = tuple[IPv4Address | IPv6Address, int]

LISTENING = "0A"
"""The state of a listening socket in /proc/net/tcp."""


def listeners_of(process: Path, container: str) -> list[Listener] | None:
    """Return the listening sockets in the network namespace of a process, given its folder in
    /proc. Return None if the process has ended, or if the container runs on another host."""
    try:
        if container not in (process / "cgroup").read_text():
            return None
        found = _listeners_in(process / "net/tcp")
    except OSError:
        return None
    with suppress(OSError):  # the kernel may have no IPv6
        found += _listeners_in(process / "net/tcp6")
    return found


def _listeners_in(table: Path) -> list[Listener]:
    with table.open() as file:  # the kernel lists the listening sockets first
        rows = takewhile(lambda row: row[3] == LISTENING, map(str.split, islice(file, 1, None)))
        return [_listener(row[1]) for row in rows]


def _listener(text: str) -> Listener:
    digits, _, port = text.partition(":")
    words = (int(digits[at : at + 8], 16) for at in range(0, len(digits), 8))
    address = ip_address(b"".join(struct.pack("=I", word) for word in words))
    return getattr(address, "ipv4_mapped", None) or address, int(port, 16)
