"""Make and check the backup file of a volume, piece by piece.

The file is a tar archive: a note, the volume's own members, and the SHA-256 of all bytes before
that last member. Note and checksum have fixed sizes, so a reader needs neither seeks nor a parser.
"""

import hashlib
import json
import re
import tarfile

from attrs import asdict, frozen

from meshswarm.errors import Invalid, MeshswarmError

NOTE, CHECKSUM = "meshswarm-backup.json", "meshswarm-backup.sha256"
FORMAT = 1

BLOCK = tarfile.BLOCKSIZE
END = bytes(2 * BLOCK)
HEAD_BYTES = 2 * BLOCK
TAIL_BYTES = 2 * BLOCK + len(END)

PIECE_BYTES = 256 << 10

_MTIME = 946_684_800
"""The fixed time of note and checksum. GNU tar warns about a time of 0."""

_PAX_SIZE = re.compile(rb"(?:^|\n)[0-9]+ size=([0-9]+)\n")


@frozen(kw_only=True)
class Note:
    """The origin of a backup."""

    volume: str
    created_at_ms: int


class Packer:
    """Turns a volume's archive into a backup: `head`, `pack` of each piece, and `tail`.

    It follows the archive's members to find their end, where the checksum takes the place of the
    padding. So it also notices an archive that breaks off.
    """

    def __init__(self, note: Note) -> None:
        self.head = _member(NOTE, json.dumps({"format": FORMAT, **asdict(note)}))
        self._volume = note.volume
        self._hash = hashlib.sha256(self.head)
        self._unread = b""
        self._content = 0
        """How many bytes come before the next header."""
        self._pax_size: int | None = None
        self._has_ended = False

    def pack(self, piece: bytes) -> bytes:
        """Return the next bytes of the backup, which may be none."""
        data, at = self._unread + piece, self._content
        while not self._has_ended and (length := self._member_length(data, at)):
            at += length
        self._content = max(0, at - len(data))
        packed, self._unread = data[:at], b"" if self._has_ended else data[at:]
        self._hash.update(packed)
        return packed

    def tail(self) -> bytes:
        """Return the end of the backup. Raises `MeshswarmError` if the archive was not complete."""
        if not self._has_ended:
            raise self._broken()
        return _tail(self._hash.hexdigest())

    def _member_length(self, data: bytes, at: int) -> int:
        """Return the length of the member at this offset; 0 at the end, or if bytes are missing."""
        header = data[at : at + BLOCK]
        self._has_ended = header == END[:BLOCK]
        if self._has_ended or len(header) < BLOCK:
            return 0
        try:
            member = tarfile.TarInfo.frombuf(header, "utf-8", "surrogateescape")
        except tarfile.HeaderError as error:
            raise self._broken() from error
        size = member.size
        if member.type == tarfile.XHDTYPE:  # has the size of a file of 8 GiB or more
            if len(data) < at + BLOCK + size:
                return 0
            found = _PAX_SIZE.search(data[at + BLOCK : at + BLOCK + size])
            self._pax_size = int(found[1]) if found else None
        elif self._pax_size is not None:
            size, self._pax_size = self._pax_size, None
        return BLOCK + size + -size % BLOCK

    def _broken(self) -> MeshswarmError:
        return MeshswarmError(
            f"the archive of {self._volume} broke off; a file may have shrunk while it was read",
            hint="try again, or stop the service first",
        )


class Unpacker:
    """Checks a backup, and gives the volume's archive back: `unpack` of each piece, and `END`.

    The archive is sound only once `finish` has returned. Both raise `Invalid`.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._hash = hashlib.sha256()
        self._unread = b""
        self._note: Note | None = None

    def unpack(self, piece: bytes) -> bytes:
        """Return the next bytes of the volume's archive, which may be none."""
        data = self._unread + piece
        if self._note is None and len(data) >= HEAD_BYTES:
            self._note = self.note_in(data[:HEAD_BYTES])
            self._hash.update(data[:HEAD_BYTES])
            data = data[HEAD_BYTES:]
        content, self._unread = data[:-TAIL_BYTES], data[-TAIL_BYTES:]
        self._hash.update(content)
        return content

    def finish(self) -> Note:
        """Return the note of the backup, if all its bytes were as they were written."""
        if self._note is None:
            raise self._foreign()
        if not self._unread.startswith(CHECKSUM.encode()):
            raise Invalid(f"{self._name} is damaged: it does not end with its checksum")
        if self._unread != _tail(self._hash.hexdigest()):
            raise Invalid(f"{self._name} is damaged: its content does not match its checksum")
        return self._note

    def note_in(self, head: bytes) -> Note:
        """Return the note in the first `HEAD_BYTES` of a backup."""
        if not head.startswith(NOTE.encode()):
            raise self._foreign()
        try:
            fields = json.loads(head[BLOCK:].rstrip(b"\0"))
        except ValueError:
            fields = None
        match fields:
            case {"format": int() as number} if number > FORMAT:
                raise Invalid(f"{self._name} was made by a later release of meshswarm")
            case {"volume": str() as volume, "created_at_ms": int() as created_at_ms}:
                return Note(volume=volume, created_at_ms=created_at_ms)
        raise Invalid(f"{self._name} is damaged: {NOTE} cannot be read")

    def _foreign(self) -> Invalid:
        return Invalid(
            f"{self._name} is not a backup of a volume",
            hint="`meshswarm volume backup` makes one; decompress a compressed one first",
        )


def _tail(digest: str) -> bytes:
    return _member(CHECKSUM, digest) + END


def _member(name: str, line: str) -> bytes:
    """Return a member of two blocks that contains one line.

    Readers compare these bytes, and the headers of `tarfile` differ between versions of Python.
    """
    content = f"{line}\n".encode()
    assert len(content) <= BLOCK, "the names of volumes are limited"
    numbers = b"%07o\0%07o\0%07o\0%011o\0%011o\0" % (0o644, 0, 0, len(content), _MTIME)
    front = name.encode().ljust(100, b"\0") + numbers
    back = tarfile.REGTYPE + bytes(100) + tarfile.POSIX_MAGIC
    header = front + b"%06o\0 " % sum(front + b" " * 8 + back) + back
    return header.ljust(BLOCK, b"\0") + content.ljust(BLOCK, b"\0")
