"""Open, read and close the netserver's sockets. None of them blocks."""

import asyncio
import contextlib
import errno
import logging
import socket
import struct
import time
from collections.abc import Callable, Iterator
from typing import Any

from attrs import frozen

from meshswarm.model.network import Protocol

log = logging.getLogger(__name__)

BACKLOG = 4_096
DATAGRAM_BYTES = 65_535

BATCH = 32
"""How many connections or datagrams are taken from one socket before the others get a turn."""

PAUSE_S = 0.1
"""How long a listener rests after an error, such as a lack of descriptors."""

WARN_S = 60.0
_warned_at_s: dict[str, float] = {}


def warn(template: str, *values: object) -> None:
    """Log a warning that traffic causes, at most once in `WARN_S` for each template."""
    if time.monotonic() - _warned_at_s.get(template, -WARN_S) >= WARN_S:
        _warned_at_s[template] = time.monotonic()
        log.warning(template, *values)


@contextlib.contextmanager
def closed_on_error(family: int, kind: int = socket.SOCK_STREAM) -> Iterator[socket.socket]:
    """Yield a new socket, which stays open unless the block raises."""
    with contextlib.ExitStack() as stack:
        yield stack.enter_context(socket.socket(family, kind | socket.SOCK_NONBLOCK))
        stack.pop_all()


def family_of(address: str) -> int:
    """Return the family of an IP address."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def listen(
    port: int, protocol: Protocol, *, with_ipv6: bool = True, is_shared: bool = False
) -> socket.socket:
    """Listen on a port of all addresses; on IPv4 alone if the kernel has no IPv6."""
    if with_ipv6:
        try:
            return _listen(socket.AF_INET6, port, protocol, is_shared)
        except OSError as error:
            if error.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
                raise
    return _listen(socket.AF_INET, port, protocol, is_shared)


def listen_at(address: str, port: int, protocol: Protocol) -> socket.socket:
    """Listen on a port of one address."""
    return _listen(family_of(address), port, protocol, False, address)


def _listen(
    family: int, port: int, protocol: Protocol, is_shared: bool, address: str = ""
) -> socket.socket:
    if protocol is Protocol.SCTP:
        raise OSError(errno.EPROTONOSUPPORT, "Protocol not supported")
    is_tcp = protocol is Protocol.TCP
    with closed_on_error(family, socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, is_shared)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, False)
        if is_tcp:  # with UDP, the option would let two programs have the port
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, True)
        elif family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, True)
        else:
            listener.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, True)
        listener.bind((address, port))
        if is_tcp:
            listener.listen(BACKLOG)
        return listener


# --- connections ----------------------------------------------------------------------------------


class Acceptor:
    """Owns a listening socket, and calls `take` with each new connection and its source."""

    def __init__(self, listener: socket.socket, take: Callable[[socket.socket, Any], None]) -> None:
        self._loop = asyncio.get_running_loop()
        self._listener = listener
        self._take = take
        self._pause: asyncio.TimerHandle | None = None
        self._watch()

    def close(self) -> None:
        """Stop listening. Connections that were accepted stay open."""
        if self._pause is not None:
            self._pause.cancel()
        self._loop.remove_reader(self._listener.fileno())
        self._listener.close()

    def _watch(self) -> None:
        self._loop.add_reader(self._listener.fileno(), self._accept)

    def _accept(self) -> None:
        for _ in range(BATCH):
            try:
                connection, source = self._listener.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:
                warn("cannot accept connections: %s", error)
                self._loop.remove_reader(self._listener.fileno())
                self._pause = self._loop.call_later(PAUSE_S, self._watch)
                return
            connection.setblocking(False)
            self._take(connection, source)


def reset(connection: socket.socket) -> None:
    """Close a connection so that its other end gets an error, not a regular end of data."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


async def read_exactly(connection: socket.socket, length: int) -> bytes:
    """Read `length` bytes; raises `ConnectionError` if the connection ends before."""
    loop, data = asyncio.get_running_loop(), bytearray()
    while len(data) < length:
        more = await loop.sock_recv(connection, min(length - len(data), 256 * 1024))
        if not more:
            raise ConnectionResetError("the connection has ended")
        data += more
    return bytes(data)


# --- datagrams ------------------------------------------------------------------------------------


@frozen
class Sender:
    """The source of a datagram, and the address of ours that it was sent to."""

    source: tuple[Any, ...]
    destination: tuple[tuple[int, int, bytes], ...]
    """As ancillary data for a reply. Clients drop a reply from any other address."""


class UdpReceiver:
    """Owns a UDP socket, and calls `take` with itself, each datagram and its sender."""

    def __init__(
        self, listener: socket.socket, take: Callable[[UdpReceiver, bytes, Sender], None]
    ) -> None:
        self._listener = listener
        self._take = take
        asyncio.get_running_loop().add_reader(listener.fileno(), self._receive)

    def close(self) -> None:
        """Stop listening."""
        asyncio.get_running_loop().remove_reader(self._listener.fileno())
        self._listener.close()

    def reply(self, data: bytes, to: Sender) -> None:
        """Send a datagram, or drop it if the kernel does not take it now."""
        try:
            self._listener.sendmsg([data], to.destination, 0, to.source)
        except OSError as error:
            warn("dropped a reply to %s: %s", to.source[0], error)

    def _receive(self) -> None:
        for _ in range(BATCH):
            try:
                data, notes, _flags, source = self._listener.recvmsg(DATAGRAM_BYTES, 64)
            except BlockingIOError:
                return
            self._take(self, data, Sender(source, tuple(_without_device(*x) for x in notes)))


def _without_device(level: int, kind: int, info: bytes) -> tuple[int, int, bytes]:
    """Clear the device in an `in_pktinfo` or `in6_pktinfo`, so that a reply follows the routes."""
    return level, kind, bytes(4) + info[4:] if level == socket.IPPROTO_IP else info[:16] + bytes(4)
