"""Listen for HTTP on a manager. No fault of the server ends the node."""

import asyncio
import logging
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial

from meshswarm.api import sockets
from meshswarm.api.backend import Backend
from meshswarm.mesh.peers import Peer
lazy from meshswarm.api.connections import Connections

log = logging.getLogger("meshswarm.api")

RETRY_S = 5.0
"""The time between two attempts to open a socket."""

Opener = Callable[[], AbstractContextManager[socket.socket]]


class HttpServer:
    """A part of each manager.

    The libraries for HTTP load with the first connection, so a manager that nobody asks pays
    neither their time nor their memory.
    """

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._connections: Connections | None = None

    async def run(self) -> None:
        """Serve until cancelled."""
        settings = self._backend.settings
        if not settings.http.enabled:
            return
        path, address = settings.http_socket, settings.http.listen
        tunnels = self._backend.manager.http_tunnels
        try:
            async with asyncio.TaskGroup() as self._parts:
                tunnels.serve = self._serve_tunnel
                local = partial(sockets.unix_socket, path)
                self._parts.create_task(self._listen(local, f"socket={path}"), name="http socket")
                if address:
                    port = partial(sockets.tcp_socket, address)
                    self._parts.create_task(self._listen(port, f"listen={address}"), name="http")
        finally:
            tunnels.serve = None
            self._backend.close()

    async def connections(self) -> Connections:
        """Return the part that speaks HTTP. The first call loads and starts it."""
        if self._connections is None:
            await asyncio.to_thread(lambda: Connections)  # the import would hold the loop
            if self._connections is None:
                self._connections = Connections(self._backend)
                self._parts.create_task(self._connections.run(), name="http connections")
        return self._connections

    async def _serve_tunnel(self, tunnel: socket.socket, owner: Peer) -> None:
        try:
            await (await self.connections()).serve_tunnel(tunnel, owner)
        except BaseException:
            tunnel.close()
            raise

    async def _listen(self, opened: Opener, setting: str) -> None:
        """Serve one socket. While it cannot be opened, try again, and log each reason once."""
        reported = ""
        while True:
            try:
                with opened() as listener:
                    log.info("serving HTTP %s", setting)
                    reported = ""
                    await sockets.readable(listener)
                    await (await self.connections()).serve(listener)
            except OSError as error:
                if reported != (reported := error.strerror or str(error)):
                    hint = "free it, or change `[http]` in the settings"
                    log.error("cannot serve HTTP %s: %s; %s", setting, reported, hint)
            except Exception:  # a manager is worth more than its HTTP server
                log.exception("the HTTP server failed %s", setting)
            await asyncio.sleep(RETRY_S)
