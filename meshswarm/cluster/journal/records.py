"""Encode and decode the records of the log and the heads of segments, without files.

    segment   magic, CRC-32, format, number, salt, id of its data key, identity (CBOR); then records
    record    salt, CRC-32, length, number of entries, index of the first; head; terms, kinds and
              lengths of the entries; their data, encrypted together

One commit makes one record durable: the whole head and the entries. One CRC covers all of it, so a
record is complete or invalid. To tell which, nobody needs the key.

Each CRC starts with that of the segment's head, and the salt is random for each use of a file as a
segment. So an old record from an earlier use of the file is never taken for a new one, clients'
data cannot imitate a record, and a renamed segment has no valid records.
"""

import os
import struct
import zlib
from collections.abc import Iterable, Iterator, Sequence
from typing import cast

from attrs import define, frozen

from meshswarm.errors import Conflict, Corrupt
from meshswarm.formats import codec
from meshswarm.formats.encryption.key_file import (
    ID_BYTES,
    NO_KEYS,
    OVERHEAD_BYTES,
    DataKey,
    KeyRing,
)
from meshswarm.ids import ClusterId, Index, NodeId, Term
from meshswarm.raft.types import ConfState, Entry, EntryKind, HardState

FORMAT = 5
"""The version of the stored format. Segments of later formats are refused."""

PLAIN_FORMAT = 4
"""The format of segments that are not encrypted. In their records, each entry's data follows its
term, kind and length."""

SALT_BYTES = 8
NUMBER_MAX = (1 << 63) - 1
"""Larger indexes and terms can only be damage, because no message may contain them."""

_MAGIC = b"meshlog\0"
_SEGMENT = struct.Struct(">8sIHHQ8s")
"""Magic number, CRC, format, length of the rest, number, salt. The rest is the id of the data key,
if there is one, and the identity."""
_UNCHECKED = len(_MAGIC) + 4

_SEAL = struct.Struct(">8sI")
"""Salt, CRC."""
_LENGTH = struct.Struct(">IIQ")
"""Length of the record, number of entries, index of the first one."""
_HEAD = struct.Struct(">8QHH")
"""The numbers of the head; length of the vote plus one (0: no vote), length of the damage."""
_ENTRY = struct.Struct(">QBI")
"""Term, kind, length of the data."""
_START = struct.Struct(">8sIIIQ8QHH")
"""The beginning of each record: the three parts above."""

LEAST_BYTES = _START.size
ENTRY_BYTES = _ENTRY.size
"""The size of an entry besides its data."""

_KINDS = {kind.value: kind for kind in EntryKind}
_NUMBERS = {kind: kind.value for kind in EntryKind}


@frozen(kw_only=True)
class Head:
    """The values that change with every commit. As one value, term, vote and log are always
    consistent."""

    counter: int = 0
    """The number of commits since the directory was created; 0 if nothing was ever acknowledged."""
    incarnation: int = 0
    """How often this journal was opened."""
    hard_state: HardState = HardState()
    first_index: Index = Index(1)
    """The beginning of the log. Earlier entries may still be on disk, but do not count."""
    last_index: Index = Index(0)
    snapshot_index: Index = Index(0)
    """The snapshot on which the log is based; 0 if there is none."""
    snapshot_term: Term = Term(0)
    damage: str = ""
    """Why this node may not vote; empty if it may. Survives restarts until the data is restored."""


@frozen
class Identity:
    """The owner of the journal, written in every segment."""

    cluster_id: ClusterId
    node_id: NodeId
    initial_conf: ConfState


# --- heads --------------------------------------------------------------------------------------


def head_bytes(head: Head) -> bytes:
    """Return the head as bytes."""
    hard = head.hard_state
    vote, damage = (hard.vote or "").encode(), head.damage.encode()
    return (
        _HEAD.pack(
            head.counter,
            head.incarnation,
            hard.term,
            hard.commit,
            head.first_index,
            head.last_index,
            head.snapshot_index,
            head.snapshot_term,
            0 if hard.vote is None else len(vote) + 1,
            len(damage),
        )
        + vote
        + damage
    )


def read_head(data: bytes, at: int) -> tuple[Head, int]:
    """Return the head at this position, and where it ends. Raises `Corrupt` if there is no valid
    head."""
    try:
        *numbers, vote_bytes, damage_bytes = _HEAD.unpack_from(data, at)
        vote_at = at + _HEAD.size
        damage_at = vote_at + max(0, vote_bytes - 1)
        end = damage_at + damage_bytes
        if end > len(data) or max(numbers) > NUMBER_MAX:
            raise Corrupt("not a head")
        vote = bytes(data[vote_at:damage_at]).decode() if vote_bytes else None
        damage = bytes(data[damage_at:end]).decode()
    except (struct.error, UnicodeDecodeError) as error:
        raise Corrupt(f"not a head: {error}") from error
    counter, incarnation, term, commit, first, last, snapshot_index, snapshot_term = numbers
    head = Head(
        counter=counter,
        incarnation=incarnation,
        hard_state=HardState(Term(term), None if vote is None else NodeId(vote), Index(commit)),
        first_index=Index(first),
        last_index=Index(last),
        snapshot_index=Index(snapshot_index),
        snapshot_term=Term(snapshot_term),
        damage=damage,
    )
    return head, end


# --- segments -----------------------------------------------------------------------------------


@frozen
class Segment:
    """The head of a segment."""

    number: int
    identity: Identity
    salt: bytes
    seed: int
    """The CRC of the head, with which the CRC of each record starts."""
    start: int
    """The position of the first record."""
    key_id: bytes = b""
    """The data key of the segment; empty if it is not encrypted."""
    key: DataKey | None = None
    """The data key. None if the segment is not encrypted, or if its key is missing. Then the
    entries are read without their data."""

    @property
    def is_readable(self) -> bool:
        """Whether the data of entries can be read."""
        return self.key is not None or not self.key_id


def segment_bytes(
    number: int, identity: Identity, salt: bytes, key: DataKey | None = None
) -> bytes:
    """Return the head of a new segment."""
    owner = codec.encode(identity)
    found, rest = (PLAIN_FORMAT, owner) if key is None else (FORMAT, key.id + owner)
    head = _SEGMENT.pack(_MAGIC, 0, found, len(rest), number, salt) + rest
    return head[: len(_MAGIC)] + _crc_bytes(zlib.crc32(head[_UNCHECKED:])) + head[_UNCHECKED:]


def read_segment(data: bytes, name: str, ring: KeyRing = NO_KEYS) -> Segment:
    """Return the head of a segment. Raises `Corrupt` if it is invalid, `Conflict` if its format is
    not known."""
    if len(data) < _SEGMENT.size:
        raise Corrupt(f"{name} is cut short")
    magic, crc, found, size, number, salt = _SEGMENT.unpack_from(data)
    start = _SEGMENT.size + size
    if magic != _MAGIC or start > len(data) or zlib.crc32(data[_UNCHECKED:start]) != crc:
        raise Corrupt(f"{name} is damaged: the checksum of its head is wrong")
    if found not in (PLAIN_FORMAT, FORMAT):
        raise other_format(found)
    owner_at = _SEGMENT.size + (0 if found == PLAIN_FORMAT else ID_BYTES)
    key_id = data[_SEGMENT.size : owner_at]
    try:
        identity = codec.decode(data[owner_at:start], Identity)
    except codec.Undecodable as error:
        raise Corrupt(f"{name} is damaged: its head is unreadable: {error}") from error
    return Segment(number, identity, salt, crc, start, key_id, ring.find(key_id))


def new_segment(number: int, identity: Identity, key: DataKey | None) -> tuple[Segment, bytes]:
    """Return a new segment with a salt of its own, and its head as bytes."""
    start = segment_bytes(number, identity, os.urandom(SALT_BYTES), key)
    ring = NO_KEYS if key is None else KeyRing((key,))
    return read_segment(start, f"log-{number}", ring), start


def other_format(found: object) -> Conflict:
    """Return the error for a journal of another format."""
    return Conflict(
        f"the journal has format {found}, this version knows {PLAIN_FORMAT} to {FORMAT}",
        hint="start the version of meshswarm that wrote it, or move the directory away: the other "
        "managers then send this node everything",
    )


def _crc_bytes(crc: int) -> bytes:
    return crc.to_bytes(4, "big")


# --- records ------------------------------------------------------------------------------------


@define(eq=False)
class Record:
    """A record with a valid checksum. Its parts are decoded on request."""

    segment: Segment
    data: bytes
    at: int
    end: int
    counter: int
    first_index: int
    """The beginning of the log, from the record's head."""
    entries_first: int
    count: int
    entries_at: int

    @property
    def raw(self) -> bytes:
        """The record as bytes."""
        return self.data[self.at : self.end]

    @property
    def said(self) -> bytes:
        """The record's head as bytes."""
        return self.data[self.at + _SEAL.size + _LENGTH.size : self.entries_at]

    def head(self) -> Head:
        """Return the record's head. Raises `Corrupt`."""
        return read_head(self.data, self.at + _SEAL.size + _LENGTH.size)[0]

    def entries(self) -> list[Entry]:
        """Return the record's entries; without their data if the key is not known.

        Raises `Corrupt`, since a valid checksum does not prove valid data.
        """
        if self.count and not 0 < self.entries_first <= NUMBER_MAX - self.count:
            raise Corrupt(f"entries that begin at {self.entries_first}")
        is_sealed = self.count and self.segment.key_id
        try:
            return self._sealed_entries() if is_sealed else self._plain_entries()
        except (struct.error, KeyError) as error:
            raise Corrupt(f"an entry is unreadable: {error}") from error

    def _sealed_entries(self) -> list[Entry]:
        at = self.entries_at + ENTRY_BYTES * self.count
        if at > self.end:
            raise Corrupt(f"{self.count} entries do not fit into their record")
        about, key = self.data[self.entries_at : at], self.segment.key
        data = b""
        if key is not None:
            place = self.segment.salt + self.data[self.at + _SEAL.size : at]
            data = key.decrypt(self.data[at : self.end], place)
        entries, start = [], 0
        indexes = cast(
            "Iterable[Index]", range(self.entries_first, self.entries_first + self.count)
        )
        for index, (term, kind, size) in zip(indexes, _ENTRY.iter_unpack(about), strict=True):
            if term > NUMBER_MAX:
                raise Corrupt(f"entry {index} has the term {term}")
            entries.append(Entry(index, term, data[start : start + size], _KINDS[kind]))
            start += size
        length = self.end - at - OVERHEAD_BYTES
        if start != length:
            raise Corrupt(f"its entries have {start} bytes, not {length}")
        return entries

    def _plain_entries(self) -> list[Entry]:
        data, at, end, first = self.data, self.entries_at, self.end, self.entries_first
        entries = []
        for index in cast("Iterable[Index]", range(first, first + self.count)):
            term, kind, size = _ENTRY.unpack_from(data, at)
            start, at = at + ENTRY_BYTES, at + ENTRY_BYTES + size
            if at > end or term > NUMBER_MAX:
                raise Corrupt(f"entry {index} does not fit into its record")
            entries.append(Entry(index, term, data[start:at], _KINDS[kind]))
        if at != end:
            raise Corrupt(f"its entries end at {at}, not at {end}")
        return entries


def record_bytes(segment: Segment, head: bytes, entries: Sequence[Entry]) -> tuple[bytes, bytes]:
    """Return a record in two pieces, to be written one after the other."""
    if segment.key is None or not entries:
        body = _plain_body(head, entries)
    else:
        body = _sealed_body(segment.salt, segment.key, head, entries)
    return _SEAL.pack(segment.salt, zlib.crc32(body, segment.seed)), body


def _plain_body(head: bytes, entries: Sequence[Entry]) -> bytes:
    parts = [b"", head]
    size = LEAST_BYTES - _HEAD.size + len(head)
    for entry in entries:
        data = entry.data
        parts += (_ENTRY.pack(entry.term, _NUMBERS[entry.kind], len(data)), data)
        size += ENTRY_BYTES + len(data)
    parts[0] = _LENGTH.pack(size, len(entries), entries[0].index if entries else 0)
    return b"".join(parts)


def _sealed_body(salt: bytes, key: DataKey, head: bytes, entries: Sequence[Entry]) -> bytes:
    """Encrypt the data of all entries at once, bound to the rest of the record and the segment."""
    data = b"".join([entry.data for entry in entries])
    about = [_ENTRY.pack(entry.term, _NUMBERS[entry.kind], len(entry.data)) for entry in entries]
    size = LEAST_BYTES - _HEAD.size + len(head) + ENTRY_BYTES * len(about)
    length = _LENGTH.pack(size + OVERHEAD_BYTES + len(data), len(about), entries[0].index)
    start = b"".join((length, head, *about))
    return start + key.encrypt(data, salt + start)


def record_size(start: bytes) -> int:
    """Return the length that the beginning of a record states."""
    size: int = _LENGTH.unpack_from(start.ljust(LEAST_BYTES, b"\0"), _SEAL.size)[0]
    return size


def record_at(data: bytes, at: int, segment: Segment) -> Record | None:
    """Return the record at this position of a segment; None if there is no complete record."""
    if at + LEAST_BYTES > len(data):
        return None
    salt, crc, size, count, entries_first, *head, vote, damage = _START.unpack_from(data, at)
    end = at + size
    if salt != segment.salt or size < LEAST_BYTES or end > len(data):
        return None
    if zlib.crc32(memoryview(data)[at + _SEAL.size : end], segment.seed) != crc:
        return None
    entries_at = at + LEAST_BYTES + (vote - 1 if vote else 0) + damage
    return Record(segment, data, at, end, head[0], head[4], entries_first, count, entries_at)


def records_after(data: bytes, at: int, segment: Segment) -> Iterator[Record]:
    """Yield all valid records of a segment from this position on, even after damaged bytes."""
    while (at := data.find(segment.salt, at)) >= 0:
        record = record_at(data, at, segment)
        if record is not None:
            yield record
        at = record.end if record is not None else at + 1
