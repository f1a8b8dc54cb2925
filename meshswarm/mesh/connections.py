"""Know the TCP connections behind the listener's socket: cut single ones, and find out which ones
ZeroMQ refused to read.

ZeroMQ can only close all connections of a ROUTER together, and it does not say why one has ended.
But its events and messages name the descriptor of their connection, and we keep a copy of each. A
connection that is shut down through its copy ends as if the peer had closed it. When ZeroMQ has
closed its own descriptor, the kernel can still say through the copy how the connection ended.
"""

import os
import socket
import struct
from collections.abc import Container
from contextlib import suppress
from fcntl import ioctl
from termios import FIONREAD

from attrs import define

from meshswarm.ids import NodeId

_INFO_BYTES, _RECEIVED = 136, struct.Struct("=Q")
"""`tcpi_bytes_received` is the last of these bytes of `struct tcp_info` (linux/tcp.h)."""

_ESTABLISHED, _CLOSE_WAIT = 1, 8
"""Two states of a connection, which is the first byte of `struct tcp_info` (tcp_states.h). In the
second one, the peer has closed its side."""


@define(eq=False)
class Connection:
    """An accepted connection."""

    copy: socket.socket
    since: float
    owner: NodeId | None = None
    """Whose connection this is; None until its first message."""

    def received(self) -> int:
        """Return how many bytes the connection has brought."""
        info = self._info(_INFO_BYTES)
        if len(info) < _INFO_BYTES:
            return 0  # a kernel before Linux 4.1
        return int(_RECEIVED.unpack_from(info, _INFO_BYTES - _RECEIVED.size)[0])

    def is_unread(self) -> bool:
        """Return whether the peer could still send, or has sent bytes that nobody has read."""
        state = self._info(1)[0]
        if state == _CLOSE_WAIT:
            return any(ioctl(self.copy, FIONREAD, bytes(4)))
        return state == _ESTABLISHED

    def _info(self, size: int) -> bytes:
        return self.copy.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, size)


class Connections:
    """The accepted connections, by ZeroMQ's descriptor. Times are seconds of the event loop's
    clock."""

    def __init__(self) -> None:
        self.port = 0
        """The port on which we listen."""
        self.known: dict[int, Connection] = {}
        self.unknown: set[int] = set()
        """The connections whose owner has not spoken yet."""
        self._ending: dict[int, float] = {}

    def accepted(self, descriptor: int, now: float) -> None:
        """Note a new connection. Its first message may have been read before."""
        if descriptor not in self.known and (copy := self._copy_of(descriptor)) is not None:
            self.known[descriptor] = Connection(copy, now)
            self.unknown.add(descriptor)

    def heard(self, descriptor: int, owner: NodeId, now: float) -> None:
        """Note whose connection this is."""
        self.accepted(descriptor, now)
        self.unknown.discard(descriptor)
        if (connection := self.known.get(descriptor)) is not None:
            connection.owner = owner

    def closed(self, descriptor: int) -> Connection | None:
        """Forget a connection that ZeroMQ has closed. Return it if ZeroMQ refused to read on."""
        connection = self.known.get(descriptor)
        is_refused = connection is not None and connection.is_unread()
        self._forget(descriptor)
        return connection if is_refused else None

    def end(self, owner: NodeId, at: float) -> None:
        """Cut all connections of this owner at that time."""
        for descriptor, connection in self.known.items():
            if connection.owner == owner:
                self._ending.setdefault(descriptor, at)

    def tick(self, now: float, *, silent_s: float) -> int:
        """Cut the connections whose time has come.

        Return how many connections were cut because nothing was heard on them for `silent_s`.
        """
        silent = [each for each in self.unknown if now - self.known[each].since > silent_s]
        due = [each for each, at in self._ending.items() if at <= now]
        for descriptor in (*silent, *due):
            self.cut(descriptor)
        return len(silent)

    def greedy(
        self, owners: Container[NodeId], limit: int, before: float
    ) -> dict[int, NodeId | None]:
        """Return the connections that have brought more than `limit` bytes, with their owners.

        Only those of `owners` are checked, and those that began before `before` and whose owner is
        not known, because ZeroMQ passes on a message only once all its frames are there.
        """
        return {
            each: connection.owner
            for each, connection in self.known.items()
            if (
                connection.since < before
                if connection.owner is None
                else connection.owner in owners
            )
            and connection.received() > limit
        }

    def cut(self, descriptor: int) -> None:
        """Shut a connection down, and forget it."""
        if (connection := self.known.get(descriptor)) is not None:
            with suppress(OSError):  # it has ended by itself
                connection.copy.shutdown(socket.SHUT_RDWR)
            self._forget(descriptor)

    def close(self) -> None:
        """Forget all connections, so that they end when ZeroMQ closes them."""
        for descriptor in list(self.known):
            self._forget(descriptor)

    def _copy_of(self, descriptor: int) -> socket.socket | None:
        """Return a copy of the descriptor; None if ZeroMQ has closed it.

        Then it may stand for another file, which must not stay open: the reader of a pipe would
        wait for ever. `socket.fromfd` does not close its copy of a file that is no socket.
        """
        try:
            number = os.dup(descriptor)
        except OSError:
            return None
        try:
            copy = socket.socket(fileno=number)
        except OSError:
            os.close(number)
            return None
        with suppress(OSError):
            name = copy.getsockname()
            if isinstance(name, tuple) and name[1] == self.port:
                return copy
        copy.close()
        return None

    def _forget(self, descriptor: int) -> None:
        self.unknown.discard(descriptor)
        self._ending.pop(descriptor, None)
        if (connection := self.known.pop(descriptor, None)) is not None:
            connection.copy.close()
