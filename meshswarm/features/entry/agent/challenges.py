"""Answer the HTTP-01 challenges that Traefik passes on (RFC 8555, section 8.3).

The answer is the token with the account's thumbprint. So every node can answer for any order, and
no token has to travel. The same port takes Traefik's questions about waiting requests (`holds`).
"""

import asyncio
import errno
import re
import socket
from collections.abc import Collection
from contextlib import suppress

from meshswarm.features.entry.agent.document import CHALLENGES
from meshswarm.features.entry.agent.holds import MAX_HELD_IN_ALL, Holds, is_hold
from meshswarm.model.entry import CHALLENGE_PORT

MAX_CONNECTIONS = 2 * MAX_HELD_IN_ALL
MAX_REQUEST_BYTES = 16 << 10
REQUEST_S = 5.0

LOOPBACK = "127.0.0.1"

_REQUEST = re.compile(rf"GET {re.escape(CHALLENGES)}([\w-]{{1,256}}) HTTP/1\.".encode())


def answer_to(request: bytes, thumbprint: str) -> bytes:
    """Return the response to a request."""
    found = _REQUEST.match(request)
    status, body = (
        ("200 OK", f"{found[1].decode()}.{thumbprint}") if found else ("404 Not Found", "")
    )
    head = f"HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {len(body)}\r\n"
    return f"{head}Connection: close\r\n\r\n{body}".encode()


def own_address_for(address: str) -> str:
    """Return the address at which a container with this address reaches its host."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((address, CHALLENGE_PORT))  # sends nothing
        return str(probe.getsockname()[0])


class Challenges:
    """Listens on the addresses at which this node's entries reach their host."""

    def __init__(self, holds: Holds | None = None) -> None:
        self._holds = holds
        self.thumbprint = ""
        self._servers: dict[str, asyncio.Server] = {}
        self._open = 0

    async def url_at(self, address: str) -> str:
        """Listen on this address of the host, and return the URL. Raises `OSError`."""
        if address not in self._servers:
            try:
                await self._listen(address, 0 if address == LOOPBACK else CHALLENGE_PORT)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                await self._listen(address, 0)  # another node on this host has the port
        return f"http://{address}:{self._servers[address].sockets[0].getsockname()[1]}"

    def keep(self, addresses: Collection[str]) -> None:
        """Stop listening on all other addresses."""
        for address in self._servers.keys() - set(addresses):
            self._servers.pop(address).close()

    async def _listen(self, address: str, port: int) -> None:
        self._servers[address] = await asyncio.start_server(
            self._serve, address, port, limit=MAX_REQUEST_BYTES, backlog=MAX_HELD_IN_ALL
        )

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._open += 1
        try:
            # Traefik answers 502 for a request that is broken, slow, or one too many.
            with suppress(OSError, EOFError, asyncio.LimitOverrunError):
                if self._open <= MAX_CONNECTIONS:
                    await self._answer(reader, writer)
        finally:
            self._open -= 1
            writer.close()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async with asyncio.timeout(REQUEST_S):
            line = await reader.readuntil(b"\r")
            if self._holds is None or not is_hold(line):
                await reader.readuntil(b"\n\r\n")
                writer.write(answer_to(line, self.thumbprint))
                return
        await self._holds.serve(line, reader, writer)
