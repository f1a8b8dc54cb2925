"""Encode values as one line that people copy and paste: client contexts, join tokens, unlock keys.

A line is `msc1-...`: a tag for the kind of line, the version of its format, and URL-safe base64
(RFC 4648 section 5) without padding. The base64 holds the length of the payload in 2 bytes, a CRC32
of tag, version and payload, and the payload. The length tells a cut line from a damaged one.

Lines are secrets, so errors never repeat them. Programs should also read them from standard input,
since other users can see arguments: `cli.terminal.pasted_argument` does this.
"""

import re
import zlib
from base64 import urlsafe_b64decode, urlsafe_b64encode

from attrs import frozen

from meshswarm.errors import Invalid

LINE_LENGTH_MAX = 4095
"""The largest number of characters in a line. Terminals cut longer ones (termios(3))."""

HEAD_LENGTH = 8
"""The number of characters for the payload's length and checksum: 6 bytes."""

_START = re.compile(r"(ms[a-z])([1-9][0-9]?)-")
_FOREIGN = re.compile(r"[^A-Za-z0-9_-]")


@frozen(kw_only=True)
class Kind:
    """A kind of line: its tag, the version of its payload, and its name for people."""

    tag: str
    """`ms` and one more letter."""
    version: int = 1
    name: str
    printed_by: str
    """The command that prints such a line."""
    printed_after: str = ""
    """The command that is printed before the line, and is often copied with it."""

    @property
    def start(self) -> str:
        """Return the beginning of all lines of this kind."""
        return f"{self.tag}{self.version}-"


CONTEXT = Kind(
    tag="msc",
    name="client context",
    printed_by="meshswarm context show --line",
    printed_after="meshswarm context add",
)
JOIN_TOKEN = Kind(
    tag="msj",
    name="join token",
    printed_by="meshswarm cluster token create",
    printed_after="meshswarm node join",
)
UNLOCK_KEY = Kind(tag="msk", name="unlock key", printed_by="meshswarm cluster lock")
KINDS = {kind.tag: kind for kind in (CONTEXT, JOIN_TOKEN, UNLOCK_KEY)}


def encode(kind: Kind, payload: bytes) -> str:
    """Return the line of this kind with this payload.

    :raises Invalid: if the line would be longer than `LINE_LENGTH_MAX`.
    """
    length = _length(kind, len(payload))
    if length > LINE_LENGTH_MAX:
        raise Invalid(
            f"the {kind.name} is too large for a line to paste: "
            f"{length} of at most {LINE_LENGTH_MAX} characters"
        )
    head = len(payload).to_bytes(2, "big") + _checksum(kind, payload)
    return kind.start + urlsafe_b64encode(head + payload).decode().rstrip("=")


def decode(kind: Kind, text: str) -> bytes:
    """Return the payload of the line. Spaces and line breaks within it are ignored.

    :raises Invalid: if the text is not a complete, undamaged line of this kind and version.
    """
    line = "".join(text.split())
    for known in KINDS.values():
        line = line.removeprefix(known.printed_after.replace(" ", ""))
    _check_start(kind, line)
    if foreign := _FOREIGN.search(line):
        raise Invalid(
            f"the {kind.name} is damaged: character {foreign.start() + 1} cannot be part of it",
            hint=_copy_again(kind),
        )
    body = line.removeprefix(kind.start)
    if len(body) < HEAD_LENGTH:
        raise Invalid(f"the {kind.name} is incomplete", hint=_copy_again(kind))
    head = urlsafe_b64decode(body[:HEAD_LENGTH])
    size = int.from_bytes(head[:2], "big")
    _check_length(kind, len(line), _length(kind, size))
    payload = urlsafe_b64decode(body[HEAD_LENGTH:] + "=" * (-len(body) % 4))
    if head[2:] != _checksum(kind, payload):
        raise Invalid(
            f"the {kind.name} is damaged: its checksum does not match", hint=_copy_again(kind)
        )
    return payload


def _check_start(kind: Kind, line: str) -> None:
    """Raise `Invalid` if the line does not begin like those of this kind and version."""
    start = _START.match(line)
    found = KINDS.get(start[1]) if start else None
    if start is None or found is None:
        raise Invalid(
            f"this is not {_one(kind)}: it does not begin with `{kind.start}`",
            hint=_copy_again(kind),
        )
    if found is not kind:
        raise Invalid(f"this is {_one(found)}, not {_one(kind)}", hint=_copy_again(kind))
    if int(start[2]) != kind.version:
        raise Invalid(
            f"this {kind.name} was made by a newer version of meshswarm",
            hint="install the newer version here too",
        )


def _one(kind: Kind) -> str:
    """Return the name of this kind with its article."""
    return f"{'an' if kind.name[0] in 'aeiou' else 'a'} {kind.name}"


def _check_length(kind: Kind, length: int, expected: int) -> None:
    """Raise `Invalid` if the line does not have the expected number of characters."""
    more = length - expected
    if more < 0:
        raise Invalid(
            f"the {kind.name} is incomplete: it has {length} of {expected} characters",
            hint=_copy_again(kind),
        )
    if more > 0:
        are = "is 1 more character" if more == 1 else f"are {more} more characters"
        raise Invalid(f"there {are} after the {kind.name}", hint=_copy_again(kind))


def _length(kind: Kind, payload_bytes: int) -> int:
    """Return the number of characters in a line with a payload of this size."""
    return len(kind.start) + HEAD_LENGTH + -(-payload_bytes * 4 // 3)


def _checksum(kind: Kind, payload: bytes) -> bytes:
    return zlib.crc32(payload, zlib.crc32(kind.start.encode())).to_bytes(4, "big")


def _copy_again(kind: Kind) -> str:
    return f"copy the whole line that `{kind.printed_by}` prints"
