"""Forward TCP connections. A connection keeps its target, whatever changes later."""

import asyncio
import socket
import time
from collections import Counter

from meshswarm.agent.network.netserver import sockets
from meshswarm.agent.network.netserver.dialer import Dialer
from meshswarm.agent.network.netserver.targets import Target, Targets

MAX_CONNECTIONS = 8_192
"""How many connections a node forwards at once. Further ones are reset."""

PORT_SHARE = 0.75
"""The part of all connections that one port may have, so that other ports still answer."""

CHUNK_BYTES = 32 * 1024
"""The most that waits in our memory for each direction of a connection."""

ATTEMPT_S = 1.5
"""How long a target may take to accept while others are left. TCP repeats a lost SYN after 1 s."""

CONNECT_S = 15.0
"""How long all attempts for one connection may take."""

LAST_WORDS_S = 5.0
"""How long one end may take to read the remaining data after the other end has failed."""

OPTIONS = (
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 30),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 10),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 6),
)
"""An idle connection stays for ever, unless the host at one end is silent for 90 s."""


class Connections:
    """The forwarded connections of all ports."""

    def __init__(self, group: asyncio.TaskGroup, limit: int, dialer: Dialer | None = None) -> None:
        self._dialer = dialer or Dialer()
        self._group = group
        self._limit = limit
        self._count = 0
        self._by_port: Counter[int] = Counter()

    def take(self, targets: Targets, client: socket.socket, source: tuple[str, int]) -> None:
        """Forward a new connection, or reset it if it is not admitted or there are too many."""
        if not targets.admits(source[0]):
            sockets.reset(client)
            return
        if self._count >= self._limit or self._by_port[targets.port] >= self._limit * PORT_SHARE:
            sockets.warn("port %d resets new connections: %d are open", targets.port, self._count)
            sockets.reset(client)
            return
        self._count += 1
        self._by_port[targets.port] += 1
        self._group.create_task(self._forward(targets, client, source[0]), name="connection")

    async def _forward(self, targets: Targets, client: socket.socket, source: str) -> None:
        server, is_complete = None, False
        try:
            server = await _connect(targets, self._dialer, source)
            is_complete = server is not None and await _Relay().run(client, server)
        finally:
            self._count -= 1
            self._by_port[targets.port] -= 1
            close = socket.socket.close if is_complete else sockets.reset
            for end in filter(None, (client, server)):
                close(end)


async def _connect(targets: Targets, dialer: Dialer, source: str) -> socket.socket | None:
    """Return a connection to the first target that accepts one; None if no target does."""
    tried: set[Target] = set()
    deadline_s = time.monotonic() + CONNECT_S
    while (now_s := time.monotonic()) < deadline_s and (target := targets.choose(now_s, tried)):
        tried.add(target)
        patience_s = ATTEMPT_S if targets.has_other_than(tried) else deadline_s - now_s
        try:
            with dialer.calling(source, target, socket.SOCK_STREAM) as (server, address):
                async with asyncio.timeout(patience_s):
                    await asyncio.get_running_loop().sock_connect(server, address)
                if server.getsockname() == server.getpeername():
                    # Nobody listens, and the kernel chose the target as our source port.
                    raise ConnectionRefusedError
                return server
        except OSError as error:
            sockets.warn("port %d cannot reach %s:%d: %r", targets.port, *target, error)
            if not isinstance(error, ConnectionRefusedError):  # a refusal costs no time
                targets.avoid(target, time.monotonic())
    return None


class _Relay:
    """Copies both directions of a connection.

    A direction waits either for data or for the receiver to take data, never for both. So a slow
    receiver slows the sender down.
    """

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._ended = asyncio.Event()
        self._open_directions = 2
        self._is_broken = False

    async def run(self, client: socket.socket, server: socket.socket) -> bool:
        """Copy until both ends have finished, or one fails. Return whether both have finished."""
        try:
            for source, sink in ((client, server), (server, client)):
                for option in OPTIONS:
                    source.setsockopt(*option)
                self._loop.add_reader(source.fileno(), self._read, source, sink)
            await self._ended.wait()
        except OSError as error:
            sockets.warn("cannot forward a connection: %s", error)
            return False
        finally:
            for end in (client, server):
                self._loop.remove_reader(end.fileno())
                self._loop.remove_writer(end.fileno())
        return not self._is_broken

    def _read(self, source: socket.socket, sink: socket.socket) -> None:
        try:
            data = source.recv(CHUNK_BYTES)
            if not data and not self._is_broken:
                sink.shutdown(socket.SHUT_WR)
        except BlockingIOError:
            return
        except OSError:
            self._is_broken = True
            self._ended.set()
            return
        if not data:
            self._finish(source, sink)
        elif rest := self._send(source, sink, data):
            self._loop.remove_reader(source.fileno())
            self._loop.add_writer(sink.fileno(), self._write, source, sink, rest)

    def _write(self, source: socket.socket, sink: socket.socket, data: bytes) -> None:
        rest = self._send(source, sink, data)
        if rest:
            self._loop.add_writer(sink.fileno(), self._write, source, sink, rest)
        elif rest is not None:
            self._loop.remove_writer(sink.fileno())
            self._loop.add_reader(source.fileno(), self._read, source, sink)

    def _send(self, source: socket.socket, sink: socket.socket, data: bytes) -> bytes | None:
        """Return the bytes that `sink` has not taken yet; None if it has failed."""
        try:
            return data[sink.send(data) :]
        except BlockingIOError:
            return data
        except OSError:
            # The other direction still delivers what `sink` said last, such as why it refuses.
            self._is_broken = True
            self._finish(source, sink)
            self._loop.call_later(LAST_WORDS_S, self._ended.set)
            return None

    def _finish(self, source: socket.socket, sink: socket.socket) -> None:
        self._loop.remove_reader(source.fileno())
        self._loop.remove_writer(sink.fileno())
        self._open_directions -= 1
        if not self._open_directions:
            self._ended.set()
