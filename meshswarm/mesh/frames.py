"""Encode messages as frames and decode them: a CBOR header, then one frame per payload.

The header is the array [version, type, incarnation, sequence, correlation, name, body]. Payloads
are never encoded again. Sizes are checked before anything is decoded, and every malformed message
raises `BadFrame`, never another exception. This module has no side effects.
"""

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import NamedTuple

from attrs import frozen

from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.limits import MeshLimits
from meshswarm.mesh.peers import Lane

PROTOCOL_VERSION = 1
NUMBER_MAX = (1 << 64) - 1
"""The largest incarnation, sequence number or correlation."""
NAME_CHARACTERS_MAX = 100


class BadFrame(MeshswarmError):
    """Raised for bytes that are not a message of this protocol."""

    code = "bad_frame"


class Type(IntEnum):
    """The type of a message. `correlation` connects the messages of one call or stream."""

    HELLO = 0
    """The first message on a connection. If it is missing, the receiver answers with HELLO. It says
    that all calls and streams that were open have ended."""
    PING = 1
    PONG = 2
    FENCED = 3
    """A newer process of the receiver is known, with the incarnation in the body: the receiver must
    stop."""
    NOTIFY = 4
    CALL = 5
    REPLY = 6
    STREAM = 7
    CHUNK = 8
    END = 9
    ERROR = 10
    """Sent instead of REPLY or END, with `errors.to_wire` in the body."""
    CREDIT = 11
    """The reader of a stream accepts as many more chunks as the body says."""
    CANCEL = 12
    """The caller no longer wants the answer."""


class Message(NamedTuple):
    """A message. `sequence` grows with each message that an endpoint sends.

    `body` is any plain value that CBOR can hold; a sender may also pass `codec.Encoded`. This is a
    tuple because tuples are the fastest to make and to unpack.
    """

    type: Type
    incarnation: int
    sequence: int
    correlation: int = 0
    name: str = ""
    body: object = None
    payloads: tuple[bytes, ...] = ()


_HEAD = struct.Struct(">BBBBQBQBQ")
_ARRAY, _WIDE = codec.array_head(7)[0], codec.WIDE


def encode(
    type_: Type,
    incarnation: int,
    sequence: int,
    correlation: int,
    name: str,
    body: object,
    payloads: Sequence[bytes],
    limits: MeshLimits,
) -> list[bytes]:
    """Return the frames of a message; raise `Invalid` if it is larger than a peer would accept."""
    # The start of the array is packed here, in a tenth of the time that the library takes.
    numbers = (_WIDE, incarnation, _WIDE, sequence, _WIDE, correlation)
    header = _HEAD.pack(_ARRAY, PROTOCOL_VERSION, type_, *numbers) + codec.name(name)
    if body is None:
        header += codec.NONE
    else:
        header += body if type(body) is codec.Encoded else codec.dumps_in_order(body)
    if payloads or len(header) > limits.header_bytes_max:
        fault = _oversize(header, payloads, limits)
        if fault:
            raise Invalid(f"`{name}` is too large to send: {fault}")
    return [header, *payloads]


def decode(frames: Sequence[bytes], limits: MeshLimits) -> Message:
    """Return the message in these frames; raise `BadFrame` if there is none."""
    if not frames:
        raise BadFrame("no frames")
    header, *payloads = frames
    if payloads or len(header) > limits.header_bytes_max:
        fault = _oversize(header, payloads, limits)
        if fault:
            raise BadFrame(fault)
    try:
        plain = codec.read(header)
    except codec.UNREADABLE as error:
        raise BadFrame(f"not valid CBOR: {error}") from error
    if type(plain) is not list or len(plain) != 7 or plain[0] != PROTOCOL_VERSION:
        raise BadFrame(f"not a message of protocol version {PROTOCOL_VERSION}")
    _, kind, incarnation, sequence, correlation, name, body = plain
    are_numbers = type(kind) is type(incarnation) is type(sequence) is type(correlation) is int
    if not are_numbers or type(name) is not str:
        raise BadFrame(f"not a message of protocol version {PROTOCOL_VERSION}")
    if (
        kind not in _TYPES
        or not 0 <= incarnation <= NUMBER_MAX
        or not 0 <= sequence <= NUMBER_MAX
        or not 0 <= correlation <= NUMBER_MAX
    ):
        raise BadFrame("the header has an unknown type, or a number out of range")
    if len(name) > NAME_CHARACTERS_MAX:
        raise BadFrame(f"a name of {len(name)} characters")
    fields = (_TYPES[kind], incarnation, sequence, correlation, name, body, tuple(payloads))
    return _new(Message, fields)


_new = tuple.__new__
"""Makes a `Message` without the cost of calling its class."""

_TYPES = {int(type_): type_ for type_ in Type}


def _oversize(header: bytes, payloads: Sequence[bytes], limits: MeshLimits) -> str | None:
    """Return which limit the message exceeds; None if it exceeds none."""
    if len(header) > limits.header_bytes_max:
        return f"a header of {len(header)} bytes, at most {limits.header_bytes_max}"
    if len(payloads) > limits.payloads_max:
        return f"{len(payloads)} payloads, at most {limits.payloads_max}"
    for payload in payloads:
        if len(payload) > limits.payload_bytes_max:
            return f"a payload of {len(payload)} bytes, at most {limits.payload_bytes_max}"
    return None


@frozen
class RoutingId:
    """The name of a dialed connection at the listener: its node, its lane and its process.

    `nonce` is random for each process. Otherwise another member could take over a connection by
    using its name, since the listener lets a reconnecting dialer replace its old connection.
    """

    node: NodeId
    lane: Lane
    incarnation: int
    nonce: str

    def to_bytes(self) -> bytes:
        """Return the routing id as ZeroMQ carries it: 1 to 255 bytes, the first not zero."""
        return f"{self.node}.{self.lane.value}.{self.incarnation}.{self.nonce}".encode()


def routing_id_of(raw: bytes) -> RoutingId:
    """Return the routing id in these bytes; raise `BadFrame` if there is none."""
    try:
        node, lane, incarnation, nonce = raw.decode("ascii").split(".")
        return RoutingId(NodeId(node), Lane(lane), int(incarnation), nonce)
    except ValueError as error:
        raise BadFrame("the connection does not bear a node's name") from error
