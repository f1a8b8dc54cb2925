"""Speak HTTP on accepted connections, with uvicorn's protocol.

uvicorn's own server would take over the signals of the process, wake the loop ten times a second,
and give all sockets the same rights.
"""

import asyncio
import socket

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from meshswarm.api.app import make_app
from meshswarm.api.backend import Backend
from meshswarm.api.sockets import BACKLOG

MAX_CONNECTIONS = 2_048
"""Requests on further connections are answered with 503."""

IDLE_S = 75
"""How long a connection stays open between two requests."""


class Connections:
    """All HTTP connections of one manager."""

    def __init__(self, backend: Backend) -> None:
        self._state = ServerState()
        self._config = uvicorn.Config(
            make_app(backend),
            http=H11Protocol,
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            limit_concurrency=MAX_CONNECTIONS,
            timeout_keep_alive=IDLE_S,
        )

    async def run(self) -> None:
        """Wait until cancelled. Then end all connections and their requests."""
        try:
            await asyncio.Event().wait()
        finally:
            for connection in list(self._state.connections):
                connection.transport.abort()
            for task in self._state.tasks:
                task.cancel()
            if self._state.tasks:
                await asyncio.wait(self._state.tasks)

    async def serve(self, listener: socket.socket) -> None:
        """Accept connections until cancelled."""
        state = {"is_local": listener.family == socket.AF_UNIX}
        server = await asyncio.get_running_loop().create_server(
            lambda: H11Protocol(self._config, self._state, state), sock=listener, backlog=BACKLOG
        )
        try:
            await asyncio.Event().wait()
        finally:
            server.close()
