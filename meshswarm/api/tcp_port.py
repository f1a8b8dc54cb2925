"""Accept connections on the HTTP port, within limits that keep the manager's loop free.

Anybody may connect here. A connection's first byte shows whether it begins with TLS.
"""

import asyncio
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable
from weakref import WeakValueDictionary

from meshswarm.api import sockets
from meshswarm.api.sockets import refuse
from meshswarm.api.tls import Tls
from meshswarm.errors import MeshswarmError
from meshswarm.model.addresses import is_loopback

log = logging.getLogger("meshswarm.api")

MAX_CONNECTIONS = 2_048
"""How many connections may be open on the port. The Unix socket has as many of its own."""

MAX_FROM_ONE_HOST = 512

ACCEPT_PAUSE_S = 0.004
"""The pause after each new connection. So handshakes take a small part of a core at most."""

MAX_HANDSHAKES = 32
MAX_HANDSHAKES_OF_ONE_HOST = 8
"""How many TLS handshakes may be under way. Further ones wait."""

HANDSHAKE_S = 10.0
"""The time from the start of a connection to the end of its handshake."""

TLS_HANDSHAKE = b"\x16"

Speak = Callable[[socket.socket, ssl.SSLContext | None], Awaitable[None]]


class TcpPort:
    """One listening socket. `speak` takes a connection over, and returns after its handshake."""

    def __init__(self, tls: Tls, speak: Speak) -> None:
        self._tls = tls
        self._speak = speak
        self._open: list[tuple[socket.socket, str]] = []
        self._handshakes = asyncio.Semaphore(MAX_HANDSHAKES)
        self._handshakes_of = WeakValueDictionary[str, asyncio.Semaphore]()
        self._reported = ""

    async def serve(self, listener: socket.socket) -> None:
        """Accept connections until cancelled."""
        listener.setblocking(False)
        async with asyncio.TaskGroup() as beginnings:
            while True:
                caller, address = await sockets.accepted(listener)
                beginnings.create_task(self._begin(caller, address[0]), name="http handshake")
                await asyncio.sleep(ACCEPT_PAUSE_S)

    async def _begin(self, caller: socket.socket, host: str) -> None:
        """Hand the connection to the HTTP server, or close it."""
        is_served = False
        try:
            async with asyncio.timeout(HANDSHAKE_S):
                is_served = await self._handed_over(caller, host)
        except OSError as error:  # a timeout, a failed handshake, or a caller that went away
            log.debug("no HTTP connection with %s: %r", host, error)
        except MeshswarmError as error:
            if self._reported != error.message:
                log.error("cannot serve TLS: %s", error.message)
            self._reported = error.message
        finally:
            if not is_served:
                caller.close()

    async def _handed_over(self, caller: socket.socket, host: str) -> bool:
        self._open = [connection for connection in self._open if connection[0].fileno() >= 0]
        if len(self._open) >= MAX_CONNECTIONS:
            await refuse(caller, 503, f"this port has {MAX_CONNECTIONS} connections, its limit")
            return False
        if sum(other == host for _, other in self._open) >= MAX_FROM_ONE_HOST:
            await refuse(caller, 429, f"your host has {MAX_FROM_ONE_HOST} connections, its limit")
            return False
        self._open.append((caller, host))
        caller.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        caller.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await sockets.readable(caller)
        own = caller.getsockname()[0]
        if caller.recv(1, socket.MSG_PEEK) == TLS_HANDSHAKE:
            of_host = self._handshakes_of.setdefault(
                host, asyncio.Semaphore(MAX_HANDSHAKES_OF_ONE_HOST)
            )
            async with of_host, self._handshakes:
                await self._speak(caller, await self._tls.context(own))
        elif is_loopback(host) and is_loopback(own):
            await self._speak(caller, None)
        else:
            await refuse(caller, 400, "plain HTTP is served on loopback only; use https://")
            return False
        return True
