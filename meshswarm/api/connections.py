"""Accept connections on the HTTP port, and speak HTTP on them with uvicorn's protocol.

uvicorn's own server would take over the signals of the process, wake the loop ten times a second,
and give all sockets the same rights.
"""

import asyncio
import logging
import re
import socket
import ssl
from collections.abc import Awaitable, Callable
from typing import Any
from weakref import WeakValueDictionary

import h11
import uvicorn
from uvicorn.protocols.http.h11_impl import H11Protocol
from uvicorn.server import ServerState

from meshswarm.api import sockets
from meshswarm.api.access import Way
from meshswarm.api.app import make_app, make_public_app
from meshswarm.api.backend import Backend
from meshswarm.api.credentials import Credentials
from meshswarm.api.gate import Gate
from meshswarm.api.public.gate import PublicGate
from meshswarm.api.sockets import refuse
from meshswarm.api.tls import Tls
from meshswarm.errors import MeshswarmError
from meshswarm.ids import NodeId
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.network import is_loopback

log = logging.getLogger("meshswarm.api")

# Anybody who reaches the port could fill the log with this warning.
logging.getLogger("uvicorn.error").addFilter(
    lambda record: record.msg != "Invalid HTTP request received."
)

IDLE_S = 75
"""How long a connection stays open between two requests."""

HEAD_S = 10.0
"""The time that a caller has to send the head of a request."""

PORTION_S = 0.005
"""The time for parsing in each turn of the event loop."""

MAX_HEAD_BYTES = 16 << 10

MAX_UNPARSED_BYTES = 4 << 20

_END_OF_HEAD = re.compile(rb"\n\r?\n")


# One read can contain tens of thousands of headers or chunks, and many connections can have such a
# read at once. Parsing comes before any login.
class Portions:
    """The time for parsing that a group of connections shares."""

    def __init__(self) -> None:
        self._ends_at: float | None = None
        self._waiting: dict[Callable[[], None], None] = {}

    def has_time(self, resume: Callable[[], None]) -> bool:
        """Return whether this turn has time left. If not, `resume` is called in a later one."""
        loop = asyncio.get_running_loop()
        if self._ends_at is None:
            self._ends_at = loop.time() + PORTION_S
            loop.call_soon(self._next_turn)
        elif loop.time() >= self._ends_at:
            self._waiting[resume] = None
            return False
        return True

    def _next_turn(self) -> None:
        self._ends_at = None
        while self._waiting and not self._is_over():
            resume = next(iter(self._waiting))
            del self._waiting[resume]
            resume()

    def _is_over(self) -> bool:
        return self._ends_at is not None and asyncio.get_running_loop().time() >= self._ends_at


class Parser(h11.Connection):
    """The server's side of a connection. It pauses when its portion is used up."""

    def __init__(self, portions: Portions, resume: Callable[[], None]) -> None:
        super().__init__(h11.SERVER, MAX_HEAD_BYTES)
        self._portions = portions
        self._resume = resume

    def next_event(self) -> h11.Event | type[h11.NEED_DATA] | type[h11.PAUSED]:
        """Return the next event. Raises `h11.RemoteProtocolError` beyond a limit."""
        unparsed = len(self._receive_buffer)
        if unparsed > MAX_UNPARSED_BYTES:
            raise h11.RemoteProtocolError("the chunks are too small")
        if not self._portions.has_time(self._resume):
            return h11.PAUSED
        # h11 limits only a head that is not complete yet.
        is_long = self.their_state is h11.IDLE and unparsed > MAX_HEAD_BYTES
        if is_long and not _END_OF_HEAD.search(self.trailing_data[0], 0, MAX_HEAD_BYTES):
            raise h11.RemoteProtocolError("the head is too large")
        return super().next_event()


class Connection(H11Protocol):
    """One connection. Its requests find `way`, `owner`, `certificate` and `transport` in their
    state."""

    def __init__(
        self, config: uvicorn.Config, shared: ServerState, state: dict[str, Any], portions: Portions
    ) -> None:
        super().__init__(config, shared, state)
        self.conn = Parser(portions, self._parse_on)
        self._head_timer: asyncio.TimerHandle | None = None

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
        super().data_received(data)

    def handle_events(self) -> None:
        """Parse the input, and stop the timer once a request has begun."""
        before = self.scope
        super().handle_events()
        if self.scope is not before:
            self._stop_head_timer()

    def send_400_response(self, msg: str) -> None:
        """Say what a request must be like, unless its answer has begun."""
        if self.conn.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            what = f"this is not valid HTTP/1.1, or its head has over {MAX_HEAD_BYTES:,} bytes"
            self.transport.write(sockets.closing_answer(400, what))
        if self.scope:
            self.cycle.disconnected = True  # its handler must not answer too
        self.transport.close()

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
        """Log nothing: `docker.passing_on` takes over the connections that the engine upgrades."""

    def _parse_on(self) -> None:
        if not self.transport.is_closing() and self.transport.get_protocol() is self:
            self.flow.resume_reading()
            self.handle_events()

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


def _config_of(gate: Gate) -> uvicorn.Config:
    return uvicorn.Config(
        gate,
        http=H11Protocol,
        interface="asgi3",
        ws="none",
        lifespan="off",
        log_config=None,
        access_log=False,
        proxy_headers=False,
        timeout_keep_alive=IDLE_S,
    )


class Connections:
    """All HTTP connections of one manager."""

    def __init__(self, backend: Backend) -> None:
        self._state = ServerState()
        self._portions = {way: Portions() for way in Way}
        self._tls = Tls(backend)
        self._credentials = Credentials(backend)
        self._app = make_app(backend)
        self._config = _config_of(Gate(self._app, backend, self._credentials))
        public = make_public_app(self._app)
        self._public_config = _config_of(PublicGate(public, backend, self._credentials))

    async def run(self) -> None:
        """Watch the callers' rights and draw pages until cancelled. Then end all connections."""
        try:
            async with asyncio.TaskGroup() as parts:
                parts.create_task(self._app.state.dashboard.run(), name="dashboard")
                while True:
                    try:
                        await self._credentials.run()
                    except Exception:  # a manager is worth more than its HTTP server
                        log.exception("the check of callers' rights failed; their connections end")
                    self._abort_all()
                    await asyncio.sleep(1)
        finally:
            self._abort_all()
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
        """Take over a connection on which only credentials of its owner count or, if the owner is
        a node, only passkeys."""
        if owner.role is PeerRole.CLIENT:
            await self._speak(tunnel, Way.TUNNEL, owner.id)
        else:
            await self._speak(tunnel, Way.ENTRY)

    def _abort_all(self) -> None:
        for connection in list(self._state.connections):
            connection.transport.abort()

    async def _serve_socket(self, listener: socket.socket) -> None:
        """Serve the local administrator, whom callers on the port cannot crowd out."""
        listener.setblocking(False)
        callers: list[socket.socket] = []
        while True:
            caller, _ = await sockets.accepted(listener)
            callers = [caller for caller in callers if caller.fileno() >= 0]
            if len(callers) < MAX_CONNECTIONS:
                callers.append(caller)
                await self._speak(caller, Way.SOCKET)
            else:
                with caller:
                    full = f"this socket has {MAX_CONNECTIONS} connections, its limit"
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
        config = self._public_config if way is Way.ENTRY else self._config
        await asyncio.get_running_loop().connect_accepted_socket(
            lambda: Connection(config, self._state, state, self._portions[way]),
            caller,
            ssl=tls,
        )


# --- the HTTP port --------------------------------------------------------------------------------
# Anybody may connect here, so limits keep the manager's loop free. A connection's first byte shows
# whether it begins with TLS.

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
