"""Define the content of a NORMAL log entry: a command, its time, its proposer and its request.

This code runs for every entry of the log, so it avoids `match`, which takes twice as long.
"""

import struct

from attrs import frozen

from meshswarm.formats import codec
from meshswarm.formats.making import maker
from meshswarm.ids import ClientId, Index

CLIENT_CHARACTERS_MAX = 100
"""The longest client id. Ids are part of the state, and their encoded form is cached."""

_TWO_ITEMS, _FOUR_ITEMS = codec.array_head(2), codec.array_head(4)
_COUNTS = struct.Struct(">BQBQBQ")


@frozen(kw_only=True, weakref_slot=False)
class Request:
    """Identifies a client's command, so that a repeated command is applied once (thesis section
    6.3)."""

    client: ClientId
    sequence: int
    """1, 2, ... in the order in which the client first sent its requests."""
    acknowledged: int = 0
    """The client has received all answers up to this sequence, so the state may forget them."""
    opened_at: Index = Index(0)
    """The index of an entry that some node had applied before the client sent its first request."""

    def encoded(self) -> codec.Encoded:
        """Return the request in the form that `request_of` reads."""
        opened = (codec.WIDE, self.opened_at)
        counts = (codec.WIDE, self.sequence, codec.WIDE, self.acknowledged, *opened)
        return codec.Encoded(_FOUR_ITEMS + codec.name(self.client) + _COUNTS.pack(*counts))


_request = maker(Request)


def request_of(plain: object) -> Request | None:
    """Return the request in this array; None for None. Raises `Undecodable`."""
    if plain is None:
        return None
    if type(plain) is list and len(plain) == 4:
        client, sequence, acknowledged, opened_at = plain
        if (
            type(client) is str
            and type(sequence) is type(acknowledged) is type(opened_at) is int
            and len(client) <= CLIENT_CHARACTERS_MAX
            and sequence >= 0
            and acknowledged >= 0
            and opened_at >= 0
        ):
            return _request(client, sequence, acknowledged, opened_at)
    raise codec.Undecodable(f"not a request's name: {plain!r:.100}")


@frozen(kw_only=True, weakref_slot=False)
class LogEntry:
    """The content of a NORMAL log entry.

    The proposer encodes the command once. The leader only adds its clock and the request in front.
    """

    at_ms: int
    """The leader's log time. If the state has a later one, that counts."""
    by: str
    """The name of the node or client that proposed the command."""
    request: Request | None
    command: bytes

    def encoded(self) -> bytes:
        """Return the entry as bytes for the log."""
        command = self.command
        request = codec.NONE if self.request is None else self.request.encoded()
        start = (_FOUR_ITEMS, codec.number(self.at_ms), codec.name(self.by), request)
        return b"".join((*start, codec.bytes_head(len(command)), command))

    @staticmethod
    def decoded(data: bytes) -> LogEntry:
        """Return the entry in these bytes. Raises `Undecodable`."""
        plain = codec.loads(data)
        if type(plain) is list and len(plain) == 4:
            at_ms, by, named, command = plain
            if type(at_ms) is int and type(by) is str and type(command) is bytes:
                return _log_entry(at_ms, by, request_of(named), command)
        raise codec.Undecodable(f"not a log entry: {plain!r:.200}")


_log_entry = maker(LogEntry)


def proposal_of(command: bytes, request: Request) -> codec.Encoded:
    """Return [command, request], encoded as a client sends them."""
    size = codec.bytes_head(len(command))
    return codec.Encoded(b"".join((_TWO_ITEMS, size, command, request.encoded())))
