"""Ask other name servers for the names that are not the cluster's."""

import asyncio
import contextlib
import os
import socket
from collections.abc import Sequence
from pathlib import Path

from meshswarm.agent.network.netserver import sockets
from meshswarm.network import dns

HEAD_START_S = 0.5
"""How long a server may be silent before the next one is asked as well."""

TIMEOUT_S = 3.5
"""How long all servers together may take. Docker's embedded resolver waits 4 s for us."""


class Upstream:
    """The name servers of the host, and the way to ask any server."""

    def __init__(self, resolv_conf: Path = Path("/etc/resolv.conf"), port: int = 53) -> None:
        self._resolv_conf = resolv_conf
        self._port = port
        self._version: tuple[int, ...] = ()
        self._servers: tuple[str, ...] = ()

    def host_servers(self) -> tuple[str, ...]:
        """Return the servers in resolv.conf. Without any, that is this host, as in libc."""
        try:
            status = self._resolv_conf.stat()
            version = (status.st_ino, status.st_ctime_ns, status.st_size)
            if version != self._version:
                self._servers = dns.name_servers_in(self._resolv_conf.read_text(errors="replace"))
                self._version = version
        except OSError as error:
            sockets.warn("cannot read the host's name servers: %s", error)
        return self._servers or ("127.0.0.1",)

    async def ask(self, servers: Sequence[str], query: bytes, *, is_tcp: bool) -> bytes | None:
        """Return the first useful response of these servers; None if there is none in time."""
        ours = os.urandom(2) + query[2:]  # the asker's id may be easy to guess (RFC 5452)
        left = list(servers)
        response = None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S), asyncio.TaskGroup() as group:
                asking: set[asyncio.Task[bytes | None]] = set()
                while response is None and (left or asking):
                    if left:
                        one = self._ask_one(left.pop(0), ours, is_tcp)
                        asking.add(group.create_task(one, name="name server"))
                    done, asking = await asyncio.wait(
                        asking, timeout=HEAD_START_S, return_when=asyncio.FIRST_COMPLETED
                    )
                    response = next(filter(None, (task.result() for task in done)), None)
                for task in asking:
                    task.cancel()
        if response is None:
            sockets.warn("no answer from the name servers %s", ", ".join(servers))
            return None
        return query[:2] + response[2:]

    async def _ask_one(self, server: str, query: bytes, is_tcp: bool) -> bytes | None:
        loop = asyncio.get_running_loop()
        kind = socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM
        try:
            with socket.socket(sockets.family_of(server), kind | socket.SOCK_NONBLOCK) as link:
                await loop.sock_connect(link, (server, self._port))
                await loop.sock_sendall(link, framed(query) if is_tcp else query)
                while True:
                    if is_tcp:
                        response = await read_framed(link)
                    else:
                        response = await loop.sock_recv(link, sockets.DATAGRAM_BYTES)
                    if dns.is_answer_to(query, response):
                        return None if dns.is_failure(response) else response
                    await asyncio.sleep(0)
        except (OSError, UnicodeError) as error:  # the latter for the zone of an IPv6 address
            sockets.warn("cannot ask the name server %s: %s", server, error)
            return None


def framed(message: bytes) -> bytes:
    """Return a message as it is sent over TCP (RFC 1035 section 4.2.2)."""
    return len(message).to_bytes(2) + message


async def read_framed(connection: socket.socket) -> bytes:
    """Read one message from a TCP connection."""
    length = int.from_bytes(await sockets.read_exactly(connection, 2))
    return await sockets.read_exactly(connection, length)
