"""Speak HTTP on accepted connections, with uvicorn's protocol.

uvicorn's own server would take over the signals of the process, wake the loop ten times a second,
and give all sockets the same rights.
"""

import asyncio
import socket
import ssl
from typing import Any

import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from meshswarm.api import sockets, tcp_port
from meshswarm.api.access import Way
from meshswarm.api.app import make_app
from meshswarm.api.backend import Backend
from meshswarm.api.credentials import Credentials
from meshswarm.api.gate import Gate
from meshswarm.api.tcp_port import TcpPort
from meshswarm.api.tls import Tls
from meshswarm.ids import NodeId
from meshswarm.mesh.peers import Peer

IDLE_S = 75
"""How long a connection stays open between two requests."""

HEAD_S = 10.0
"""The time that a caller has to send the head of a request."""


class Connection(H11Protocol):
    """One connection. Its requests find `way`, `owner`, `certificate` and `transport` in their
    state."""

    _head_timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Note the caller's certificate, and wait for the first request."""
        super().connection_made(transport)
        tls: ssl.SSLObject | None = transport.get_extra_info("ssl_object")
        self.app_state["certificate"] = tls and tls.getpeercert(binary_form=True)
        self.app_state["transport"] = transport
        self._head_timer = self.loop.call_later(HEAD_S, self._head_is_late)

    def data_received(self, data: bytes) -> None:
        """Limit the time for all input that no handler waits for."""
        self._start_head_timer()
        before = self.scope
        super().data_received(data)
        if self.scope is not before:
            self._stop_head_timer()

    def on_response_complete(self) -> None:
        """Limit the time for a next request that has begun already."""
        super().on_response_complete()
        if self.conn.trailing_data[0]:
            self._start_head_timer()

    def connection_lost(self, exc: Exception | None) -> None:
        """End the timer with the connection."""
        self._stop_head_timer()
        super().connection_lost(exc)

    def _unsupported_upgrade_warning(self) -> None:
        """Log nothing: `docker.raw_stream` takes over the connections that the engine upgrades."""

    def _start_head_timer(self) -> None:
        # Until the first request, the timer runs already.
        if self._head_timer is None and self.cycle.response_complete:
            self._head_timer = self.loop.call_later(HEAD_S, self._head_is_late)

    def _stop_head_timer(self) -> None:
        if self._head_timer is not None:
            self._head_timer.cancel()
            self._head_timer = None

    def _head_is_late(self) -> None:
        if self.conn.trailing_data[0] and not self.transport.is_closing():
            late = f"the head of a request must arrive within {HEAD_S:g} s"
            self.transport.write(sockets.closing_answer(408, late))
        self.transport.close()


class Connections:
    """All HTTP connections of one manager."""

    def __init__(self, backend: Backend) -> None:
        self._state = ServerState()
        self._tls = Tls(backend)
        self._credentials = Credentials(backend)
        self._config = uvicorn.Config(
            Gate(make_app(backend), backend, self._credentials),
            http=Connection,
            interface="asgi3",
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            proxy_headers=False,
            timeout_keep_alive=IDLE_S,
        )

    async def run(self) -> None:
        """Watch the callers' rights until cancelled. Then end all connections and requests."""
        try:
            await self._credentials.run()
        finally:
            for connection in list(self._state.connections):
                connection.transport.abort()
            for task in self._state.tasks:
                task.cancel()
            if self._state.tasks:
                await asyncio.wait(self._state.tasks)

    async def serve(self, listener: socket.socket) -> None:
        """Accept connections until cancelled."""
        if listener.family == socket.AF_UNIX:
            await self._serve_socket(listener)
        else:
            await TcpPort(self._tls, self._speak_on_port).serve(listener)

    async def serve_tunnel(self, tunnel: socket.socket, owner: Peer) -> None:
        """Take over a connection on which only credentials of its owner count."""
        await self._speak(tunnel, Way.TUNNEL, owner.id)

    async def _serve_socket(self, listener: socket.socket) -> None:
        """Serve the local administrator, whom callers on the port cannot crowd out."""
        listener.setblocking(False)
        callers: list[socket.socket] = []
        while True:
            caller, _ = await sockets.accepted(listener)
            callers = [one for one in callers if one.fileno() >= 0]
            if len(callers) < tcp_port.MAX_CONNECTIONS:
                callers.append(caller)
                await self._speak(caller, Way.SOCKET)
            else:
                with caller:
                    full = f"this socket has {tcp_port.MAX_CONNECTIONS} connections, its limit"
                    await sockets.refuse(caller, 503, full)

    async def _speak_on_port(self, caller: socket.socket, tls: ssl.SSLContext | None) -> None:
        await self._speak(caller, Way.TLS if tls else Way.PLAIN, tls=tls)

    async def _speak(
        self,
        caller: socket.socket,
        way: Way,
        owner: NodeId | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        state: dict[str, Any] = {"way": way, "owner": owner, "is_local": way is Way.SOCKET}
        await asyncio.get_running_loop().connect_accepted_socket(
            lambda: Connection(self._config, self._state, state), caller, ssl=tls
        )
