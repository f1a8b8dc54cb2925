"""Create our ZeroMQ sockets, read the events of their monitors, and decide who may connect."""

from collections.abc import Callable, Sequence
from enum import Enum

import zmq
from zmq.utils import z85
from zmq.utils.monitor import parse_monitor_message

from meshswarm.errors import Denied
from meshswarm.ids import NodeId
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.limits import MeshLimits
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.shared_state import DropCause, DropCounts
from meshswarm.mesh.socket_reader import SocketReader

Socket = zmq.Socket[bytes]
Context = zmq.Context[Socket]

CURVE_BYTES = 33
"""How much longer encryption makes each frame (ZeroMQ RFC 26)."""


def listening_socket(context: Context, keys: KeyPair, limits: MeshLimits) -> Socket:
    """Return a ROUTER that accepts the keys that the authenticator allows; it is not bound yet."""
    socket = context.socket(zmq.ROUTER)
    socket.curve_server = True
    socket.curve_secretkey = keys.secret
    socket.zap_domain = DOMAIN
    # Without this, and without an authenticator, libzmq accepts everybody who knows our public key.
    socket.setsockopt(zmq.ZAP_ENFORCE_DOMAIN, 1)
    # Report an unknown or full peer as an error, instead of silently dropping the message.
    socket.setsockopt(zmq.ROUTER_MANDATORY, 1)
    # A reconnecting dialer replaces its old, perhaps half-open, connection; see `RoutingId.nonce`.
    socket.setsockopt(zmq.ROUTER_HANDOVER, 1)
    # ZeroMQ's default of 100 is too small for hundreds of command lines that start at once.
    socket.setsockopt(zmq.BACKLOG, limits.backlog)
    socket.setsockopt(zmq.SNDHWM, limits.listener_queue)
    socket.setsockopt(zmq.RCVHWM, limits.listener_queue)
    _common(socket, limits, limits.accept_timeout_s)
    return socket


def dialing_socket(
    context: Context, keys: KeyPair, server_key: bytes, name: bytes, lane: Lane, limits: MeshLimits
) -> Socket:
    """Return a DEALER named `name` that talks only to the owner of `server_key`; it is not
    connected yet."""
    socket = context.socket(zmq.DEALER)
    socket.curve_serverkey = server_key
    socket.curve_publickey = keys.public
    socket.curve_secretkey = keys.secret
    socket.setsockopt(zmq.ROUTING_ID, name)
    # Queue nothing while there is no connection, so that no old message is delivered after a
    # reconnect.
    socket.setsockopt(zmq.IMMEDIATE, 1)
    socket.setsockopt(zmq.RECONNECT_IVL, round(limits.reconnect_s * 1000))
    socket.setsockopt(zmq.RECONNECT_IVL_MAX, round(limits.reconnect_max_s * 1000))
    socket.setsockopt(zmq.CONNECT_TIMEOUT, round(limits.attempt_timeout_s * 1000))
    queue = {
        Lane.CONTROL: limits.control_queue,
        Lane.DATA: limits.data_queue,
        Lane.BULK: limits.bulk_queue,
    }[lane]
    socket.setsockopt(zmq.SNDHWM, queue)
    socket.setsockopt(zmq.RCVHWM, queue)
    _common(socket, limits, limits.handshake_timeout_s)
    return socket


def endpoint_of(socket: Socket, address: str) -> str:
    """Return `address` ("host:port", IPv6 hosts in brackets) in ZeroMQ's notation.

    The host `*` listens on IPv6 and IPv4, or on IPv4 alone if the kernel has no IPv6.
    """
    if address.startswith(("[", "*")):
        socket.setsockopt(zmq.IPV6, 1)
    return f"tcp://{address}"


def _common(socket: Socket, limits: MeshLimits, handshake_s: float) -> None:
    socket.setsockopt(zmq.LINGER, 0)  # the default waits forever at exit
    frame_bytes_max = max(limits.payload_bytes_max, limits.header_bytes_max)
    socket.setsockopt(zmq.MAXMSGSIZE, frame_bytes_max + CURVE_BYTES)
    socket.setsockopt(zmq.HANDSHAKE_IVL, round(handshake_s * 1000))
    # TCP closes connections that died silently. ZMTP's own heartbeats must stay off: if the other
    # side is lost while our queue is full, libzmq 4.3 fails an assertion and aborts the process
    # (its issues 3937, 4364 and 4767).
    socket.setsockopt(zmq.TCP_KEEPALIVE, 1)
    socket.setsockopt(zmq.TCP_KEEPALIVE_IDLE, 1)
    socket.setsockopt(zmq.TCP_KEEPALIVE_INTVL, 1)
    socket.setsockopt(zmq.TCP_KEEPALIVE_CNT, max(1, round(limits.transport_timeout_s) - 1))
    socket.setsockopt(zmq.TCP_MAXRT, round(limits.transport_timeout_s * 1000))


class Happening(Enum):
    """The monitor's events for a connection that matter here."""

    ACCEPTED = zmq.EVENT_ACCEPTED
    DIALING = zmq.EVENT_CONNECT_DELAYED
    PAUSED = zmq.EVENT_CONNECT_RETRIED
    REACHED = zmq.EVENT_CONNECTED
    SUCCEEDED = zmq.EVENT_HANDSHAKE_SUCCEEDED
    BROKE_OFF = zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL
    BAD_PROTOCOL = zmq.EVENT_HANDSHAKE_FAILED_PROTOCOL
    REFUSED = zmq.EVENT_HANDSHAKE_FAILED_AUTH
    DISCONNECTED = zmq.EVENT_DISCONNECTED


HANDSHAKE_FAILURES = {Happening.BROKE_OFF, Happening.BAD_PROTOCOL, Happening.REFUSED}

PAUSES = {Happening.DISCONNECTED, Happening.PAUSED}
"""After these events libzmq pauses before it dials again, and then reports `DIALING`."""

_EVENTS = sum(happening.value for happening in Happening)


def monitor_of(socket: Socket) -> Socket:
    """Return a socket that reports the events of `socket`'s connections, in order."""
    return socket.get_monitor_socket(_EVENTS)


def happening_of(frames: Sequence[bytes]) -> Happening | None:
    """Return the event in a monitor's message; None for other events, such as the monitor's end."""
    event = parse_monitor_message(list(frames))["event"]
    return Happening(event) if event & _EVENTS else None


def descriptor_in(frames: Sequence[bytes]) -> int:
    """Return the descriptor in a monitor's message that a connection was accepted or has ended."""
    return int(parse_monitor_message(list(frames))["value"])


def descriptor_of(frame: zmq.Frame) -> int:
    """Return the descriptor of the TCP connection that brought this frame."""
    return int(frame.get(_DESCRIPTOR))


_DESCRIPTOR = int(zmq.SRCFD)


# --- authentication, once per handshake (ZAP, ZeroMQ RFC 27) --------------------------------------
# `Authenticator` replaces that of pyzmq, so that it runs on our event loop: while the loop hangs,
# nobody can connect. ZAP cannot close an open connection: `connections` does that, and the listener
# checks the allow list again for each new lane.


ADDRESS = "inproc://zeromq.zap.01"
DOMAIN = b"meshswarm"
VERSION = b"1.0"


class Authenticator:
    """Answers libzmq's question whether a key may connect. It must be open before any socket is
    bound.

    `id_of` returns the id of a public key (40 bytes of Z85), or raises `Denied` with the reason why
    the key may not connect.
    """

    def __init__(
        self,
        context: zmq.Context[zmq.Socket[bytes]],
        id_of: Callable[[bytes], NodeId],
        faults: DropCounts,
        *,
        messages_per_turn: int,
    ) -> None:
        self._id_of = id_of
        self._faults = faults
        socket = context.socket(zmq.REP)
        socket.bind(ADDRESS)
        self.pump = SocketReader(socket, self._on_request, messages_per_turn=messages_per_turn)

    def _on_request(self, _: zmq.Frame, frames: list[bytes]) -> None:
        match frames:
            case [version, request, domain, address, _identity, b"CURVE", key] if (
                version == VERSION and domain == DOMAIN and len(key) == 32
            ):
                self._decide(request, address, z85.encode(key))
            case [_, request, *_]:
                self._answer(request, b"400", b"this mesh speaks CURVE only")
            case _:
                self._answer(b"", b"500", b"not a ZAP request")

    def _decide(self, request: bytes, address: bytes, key: bytes) -> None:
        try:
            node = self._id_of(key)
        except Denied as refusal:
            source = f"key {key.decode()}"
            what = f"{refusal.message}, from {address.decode('ascii', 'replace')}"
            self._faults.note(DropCause.REFUSED_KEY, source, what)
            self._answer(request, b"400", b"key is not in our list")
        else:
            self._answer(request, b"200", b"OK", node.encode())

    def _answer(self, request: bytes, status: bytes, text: bytes, user: bytes = b"") -> None:
        self.pump.send([VERSION, request, status, text, user, b""])
