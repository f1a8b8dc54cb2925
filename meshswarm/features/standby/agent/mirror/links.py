"""Carry the streams between mirror processes, in TLS 1.3 with a key that two nodes share.

The dialling side names the volume group and itself as the key's identity. Each handshake has a
thread of its own, so a slow peer delays nobody. Afterwards a link belongs to its group's thread.
"""

import logging
import select
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Buffer, Callable
from contextlib import suppress
from functools import partial

from meshswarm.features.standby.agent.mirror.guards import HELPERS, aligned
from meshswarm.features.standby.agent.mirror.messages import MirrorPeer
from meshswarm.features.standby.mirror.frames import FRAME_BYTES_MAX

log = logging.getLogger(__name__)

HANDSHAKE_S = 5.0
HANDSHAKES_MAX = 64
"""Further connections wait until one of these has ended."""

RECORD_BYTES = 16 << 10
"""The most data that TLS sends in one piece."""

GATHERED_BYTES = 2 * RECORD_BYTES

PIECE_BYTES = 4 * RECORD_BYTES
"""Unsent data is kept in pieces, since one growing buffer would take several times its size."""

_WOULD_BLOCK = (ssl.SSLWantReadError, ssl.SSLWantWriteError)


def _context(protocol: ssl._SSLMethod) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    return context


def _forget_errors() -> None:
    """Empty OpenSSL's queue of errors for this thread, as the creation of a TLS object does.

    Python leaves the error of a broken connection there. From then on, each call on any connection
    would raise that error in place of "would block".
    """
    _context(ssl.PROTOCOL_TLS_SERVER).wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)


def _socket_for(address: str) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)


def dial(peer: MirrorPeer, group: str, node_id: str) -> ssl.SSLSocket:
    """Return an authenticated connection to the peer. Blocks, and raises `OSError`."""
    # A peer can offer a certificate in place of the key. None is trusted, so that fails.
    context = _context(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.set_psk_client_callback(lambda hint: (f"{group} {node_id}", peer.key))
    with _socket_for(peer.address) as plain:
        plain.settimeout(HANDSHAKE_S)
        plain.connect((peer.address, peer.port))
        return context.wrap_socket(plain)


class LinkListener:
    """Accepts links. `key_of` and `admit` get the volume group and the node; no key is empty."""

    def __init__(
        self,
        address: str,
        port: int,
        key_of: Callable[[str, str], bytes],
        admit: Callable[[str, str, bytes, ssl.SSLSocket], None],
    ) -> None:
        self._key_of, self._admit, self._is_closed = key_of, admit, False
        self._slots = threading.Semaphore(HANDSHAKES_MAX)
        with _socket_for(address) as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.setsockopt(socket.IPPROTO_IP, socket.IP_FREEBIND, 1)  # the overlay may be down
            listener.bind((address, port))
            listener.listen()
            self._socket = listener.dup()
        self.address, self.port = address, int(self._socket.getsockname()[1])
        self._thread = threading.Thread(target=self._accept, daemon=True)
        self._thread.start()

    def close(self) -> None:
        """Free the port. Links that exist go on."""
        self._is_closed = True
        self._socket.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._socket.close()

    def _accept(self) -> None:
        while not self._is_closed:
            self._slots.acquire()
            try:
                plain, _ = self._socket.accept()
                HELPERS.start(partial(self._greet, plain))
            except (OSError, RuntimeError) as error:
                self._slots.release()
                if not self._is_closed:
                    log.warning("cannot accept a link: %s", error)
                    time.sleep(1)

    def _greet(self, plain: socket.socket) -> None:
        group, node_id, key = "", "", b""

        def find_key(identity: str | None) -> bytes:
            nonlocal group, node_id, key
            group, _, node_id = (identity or "").partition(" ")
            key = self._key_of(group, node_id)
            return key

        try:
            context = _context(ssl.PROTOCOL_TLS_SERVER)
            context.num_tickets = 0
            context.set_psk_server_callback(find_key)
            with plain:
                plain.settimeout(HANDSHAKE_S)
                connection = context.wrap_socket(plain, server_side=True)
        except OSError as error:  # the primary reports it; a stranger must not fill the log
            log.debug("a link was refused: %s", error)
        else:
            self._admit(group, node_id, key, connection)
        finally:
            self._slots.release()


class TlsLink:
    """A `MirrorLink`, which keeps its entry in `links` and in `poller` up to date."""

    def __init__(self, node_id: str, poller: select.poll, links: dict[int, TlsLink]) -> None:
        self.node_id, self._poller, self._links = node_id, poller, links
        self._socket: ssl.SSLSocket | None = None
        self._outbox, self._is_blocked = deque([bytearray()]), True
        self._inbox, self._filled = aligned(FRAME_BYTES_MAX + 2 * RECORD_BYTES), 0
        self.is_closed = False

    def attach(self, connection: ssl.SSLSocket) -> None:
        """Begin to use a connection."""
        if self.is_closed:
            connection.close()
            return
        connection.setblocking(False)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = connection
        self._links[connection.fileno()] = self
        self._poller.register(connection, select.POLLIN | select.POLLOUT)

    def renew_buffer(self) -> None:
        """Give back the memory that large frames have used."""
        if not self._filled:
            self._inbox = aligned(len(self._inbox))

    def queue(self, header: bytes, payload: Buffer) -> None:
        """Send a frame once enough has gathered, or with the next `send` or `push`."""
        if self.is_closed:
            return
        last, rest = self._append(header), memoryview(payload)
        if not self._is_blocked and len(last) + len(rest) >= GATHERED_BYTES:
            # Fill the last record, and send the other whole ones without a copy.
            first = -len(last) % RECORD_BYTES
            last += rest[:first]
            self.push()
            rest = rest[first:]
            if not self._is_blocked:
                whole = len(rest) - len(rest) % RECORD_BYTES
                rest = rest[self._write(rest[:whole]) :]
        self._append(rest)

    def send(self, frame: bytes) -> None:
        """Send a frame and all before it."""
        if not self.is_closed:
            self._append(frame)
            if not self._is_blocked:
                self.push()

    def _append(self, data: Buffer) -> bytearray:
        if len(self._outbox[-1]) >= PIECE_BYTES:
            self._outbox.append(bytearray())
        self._outbox[-1] += data
        return self._outbox[-1]

    def push(self) -> None:
        """Send as much as the connection takes."""
        while True:
            with memoryview(self._outbox[0]) as view:
                sent = self._write(view)
            del self._outbox[0][:sent]
            if self._is_blocked or len(self._outbox) == 1:
                return
            self._outbox.popleft()

    def _write(self, data: memoryview) -> int:
        """Return the number of bytes that were sent. The rest must be sent next."""
        assert self._socket is not None, "a link counts as blocked until it is attached"
        sent = 0
        try:
            while sent < len(data):
                sent += self._socket.write(data[sent:])
        except _WOULD_BLOCK:
            pass
        except OSError:  # the next `receive` reports the end
            _forget_errors()
            sent = len(data)
            with suppress(OSError):
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)
        if self._is_blocked != (sent < len(data)):
            self._is_blocked = not self._is_blocked
            self._poller.modify(self._socket, select.POLLIN | select.POLLOUT * self._is_blocked)
        return sent

    def receive(self, handle: Callable[[TlsLink, memoryview], int]) -> None:
        """Give what has arrived to `handle`, which returns the number of bytes that it has used.

        Raises `OSError` if the link has ended.
        """
        assert self._socket is not None, "only an attached link is polled"
        inbox, filled, count = self._inbox, self._filled, RECORD_BYTES
        # Only whole records are read, so none stays in the library, where `poll` cannot see it.
        while count == RECORD_BYTES and filled + RECORD_BYTES <= len(inbox):
            try:
                count = self._socket.recv_into(inbox[filled:], RECORD_BYTES)
            except _WOULD_BLOCK:
                break
            except OSError:
                _forget_errors()
                raise
            if not count:
                raise ConnectionResetError("the peer has closed the link")
            filled += count
        used = handle(self, inbox[:filled])
        self._filled = filled - used
        if used and self._filled:
            inbox[: self._filled] = inbox[used:filled]

    def close(self) -> None:
        """Close the link, and drop what has not been sent."""
        self.is_closed = True
        self._outbox = deque([bytearray()])
        if self._socket is not None:
            del self._links[self._socket.fileno()]
            self._poller.unregister(self._socket)
            self._socket.close()
            self._socket = None
