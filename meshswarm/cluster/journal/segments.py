"""Write the open log to segment files. Each commit is one write and one sync.

A commit that extends a file also waits for the file system's own journal, and for other programs'
data in it. So segments are created in advance, filled with zeros, and then overwritten. After
compaction, old segments are kept as spares and reused. A file is named as a segment only when its
head and first record are durable. So a segment without them is damaged, and not the result of a
crash.

    log-N        segments, without a gap from the first one that is needed
    spare-N      files to be overwritten; their content has no meaning

A segment is encrypted with one data key, or not at all. After `use_key`, the next commit begins a
segment with another key.

Only one thread at a time may use a `Log`, except for `tidy`. After a disk error, only bytes
after the last record have changed. After a `SyncFailed`, the log must not be used any more.
"""

import logging
import os
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path

from attrs import frozen

from meshswarm.cluster.journal.mark import sync_data, sync_directory, sync_file
from meshswarm.cluster.journal.records import (
    LEAST_BYTES,
    Head,
    Identity,
    Record,
    Segment,
    head_bytes,
    new_segment,
    read_segment,
    record_at,
    record_bytes,
    record_size,
    records_after,
)
from meshswarm.cluster.journal.scan import (
    MAX_SEGMENT_BYTES,
    Contents,
    segment_name,
    segment_numbers,
)
from meshswarm.errors import Conflict, Corrupt
from meshswarm.formats.encryption.key_file import DataKey
from meshswarm.ids import Index
from meshswarm.pacing.waiting import unhurried
from meshswarm.raft.types import Entry

log = logging.getLogger("meshswarm.journal")

SEGMENT_BYTES = 8 << 20
"""The size after which the next segment begins. A larger commit gets a segment of its own."""

MAX_SPARES = 4
"""How many spare segments are kept. A snapshot frees about as many at once; further ones are
removed."""

ZEROS_AT_ONCE = 1 << 20
"""How much is written at a time to extend a file."""

ROUGHLY = 1 << 10
"""The largest size of a record without its entries. Only a long note of damage takes more."""


class Log:
    """The open log of a directory. `create` makes a new one, `Log(...)` continues an existing
    one."""

    def __init__(self, directory: Path, contents: Contents) -> None:
        """Continue a log without faults after its last record."""
        assert contents.head is not None, f"a log with the faults {contents.faults}"
        assert contents.last is not None, f"a log with the faults {contents.faults}"
        self._directory = directory
        self._places = contents.places
        self._segments = {segment.number: segment for segment in contents.segments}
        self._segment = contents.segments[-1]
        self.key = self._segment.key
        """The data key of the next commits; None if they are not encrypted."""
        self._offset = contents.last.end
        self._first_index = contents.head.first_index
        self._end = contents.head.last_index + 1
        self._descriptor = _opened(directory / segment_name(self._segment.number))
        # After a failed sync, the last record may exist only in the kernel's cache. Writing it
        # again makes it durable or fails. The directory is synced in case a process was killed
        # between naming a segment and syncing the name.
        _write_all(self._descriptor, (contents.last.raw,), contents.last.at)
        sync_data(self._descriptor)
        sync_directory(directory)
        self._reserves = self._wants_spare = False
        self._spares = deque(path for path in sorted(directory.glob("spare-*")) if path.is_file())
        self._needed = deque(segment_numbers(directory))
        self._old: deque[int] = deque()
        """Segments that are no longer needed, the oldest first."""
        self._forget_old_segments()
        self.sync_ms = 0.0
        """How long writing and syncing the last commit took."""
        self._write, self._sync = _write_all, sync_data

    @staticmethod
    def create(directory: Path, identity: Identity, head: Head, key: DataKey | None = None) -> None:
        """Create a log whose first commit has `head`. It is durable when this returns."""
        segment, start = new_segment(1, identity, key)
        temporary = directory / "spare-1"
        descriptor = _opened(temporary)
        try:
            _write_all(descriptor, (start, *record_bytes(segment, head_bytes(head), ())), 0)
            sync_file(descriptor)
        finally:
            os.close(descriptor)
        temporary.rename(directory / segment_name(1))
        sync_directory(directory)

    # --- writing --------------------------------------------------------------------------------

    def append(self, head: Head, said: bytes, entries: Sequence[Entry]) -> None:
        """Commit this head, whose bytes are `said`, and these entries.

        The entries replace all from the first one's index on. The commit is durable when this
        returns.
        """
        record = record_bytes(self._segment, said, entries)
        size = len(record[0]) + len(record[1])
        started_s = time.perf_counter()
        if self._offset + size <= SEGMENT_BYTES and self._segment.key is self.key:
            self._write(self._descriptor, record, self._offset)
            self._sync(self._descriptor)
        else:
            size = self._begin_segment(said, entries)
        self.sync_ms = 1_000 * (time.perf_counter() - started_s)
        if entries:
            self._places.add(entries[0].index, self._segment.number, self._offset)
        self._offset += size
        self._end = head.last_index + 1
        if head.first_index != self._first_index:
            self._first_index = head.first_index
            self._places.drop(head.first_index, self._end)
            self._forget_old_segments()

    def _begin_segment(self, said: bytes, entries: Sequence[Entry]) -> int:
        """Write the commit to a new segment, and continue there. Return the record's size."""
        number = self._segment.number + 1
        segment, start = new_segment(number, self._segment.identity, self.key)
        record = record_bytes(segment, said, entries)
        assert len(record[1]) <= MAX_SEGMENT_BYTES // 2, f"a commit of {len(record[1])} bytes"
        taken = self._spares[0] if self._spares else None
        spare = taken or self._directory / f"spare-{number}"
        descriptor = _opened(spare)
        try:
            self._write(descriptor, (start, *record), 0)
            self._sync(descriptor)
            spare.rename(self._directory / segment_name(number))
            sync_directory(self._directory)
        except BaseException:
            os.close(descriptor)
            raise
        if taken is not None:  # `tidy` may have added others meanwhile
            self._spares.popleft()
        self._wants_spare = self._reserves and not self._spares
        os.close(self._descriptor)
        self._descriptor = descriptor
        self._segment = self._segments[number] = segment
        self._needed.append(number)
        self._offset = segment.start
        return len(record[0]) + len(record[1])

    def fits(self, size: int) -> bool:
        """Return whether a commit with about `size` bytes of entries goes into the present
        segment."""
        return self._offset + size + ROUGHLY <= SEGMENT_BYTES and self._segment.key is self.key

    def use_key(self, key: DataKey) -> None:
        """Encrypt the next commits with this key, in a new segment."""
        if self.key is None:  # the spares still have the content of segments that were readable
            while self._spares:
                self._spares.popleft().unlink()
            self._wants_spare = self._reserves
        self.key = key

    @property
    def outdated(self) -> list[Segment]:
        """The segments that are full, and are not encrypted with the present key."""
        needed = (self._segments[number] for number in self._needed)
        return [
            segment
            for segment in needed
            if segment.key is not self.key and segment is not self._segment
        ]

    def replace(self, copy: SegmentCopy) -> None:
        """Use this copy of a segment from now on, unless the segment is no longer needed."""
        number = copy.segment.number
        if number not in self._needed:
            copy.path.unlink()
            return
        copy.path.rename(self._directory / segment_name(number))
        sync_directory(self._directory)
        self._segments[number] = copy.segment
        self._places.move(number, copy.moved)

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)

    # --- reading --------------------------------------------------------------------------------

    def read(self, first: Index, end: Index, max_bytes: int) -> list[Entry]:
        """Return the entries in [first, end) up to `max_bytes` of data, but at least one if there
        is any.

        Raises `Corrupt` if a record has a wrong checksum.
        """
        entries: list[Entry] = []
        first, size = Index(max(first, self._first_index)), 0
        for number, offset, until in self._places.between(first, min(end, self._end)):
            for entry in self._read_record(number, offset):
                if first <= entry.index < until:
                    size += len(entry.data)
                    if entries and size > max_bytes:
                        return entries
                    entries.append(entry)
        return entries

    def _read_record(self, number: int, offset: int) -> list[Entry]:
        path = self._directory / segment_name(number)
        with path.open("rb", buffering=0) as file:
            start = os.pread(file.fileno(), LEAST_BYTES, offset)
            size = min(record_size(start), MAX_SEGMENT_BYTES)
            rest = max(0, size - len(start))
            data = start + os.pread(file.fileno(), rest, offset + len(start))
        record = record_at(data, 0, self._segments[number])
        if record is None:
            raise Corrupt(f"{path.name} is damaged at byte {offset}", where=str(path))
        return record.entries()

    # --- space ----------------------------------------------------------------------------------

    def reserve(self, size: int) -> None:
        """Create about `size` bytes of segments in advance, and later a new one when they are used
        up.

        Also does the work that is left for `tidy`. Raises `OSError` if there is no space.
        """
        self._reserves = self._wants_spare = size > 0
        self.tidy()
        if self._reserves:
            _lengthen(self._descriptor)
            while (1 + len(self._spares)) * SEGMENT_BYTES < size:
                self._add_spare()

    @property
    def is_untidy(self) -> bool:
        """Whether `tidy` has anything to do."""
        return bool(self._old) or self._wants_spare

    def tidy(self) -> None:
        """Turn old segments into spares or remove them, and create a spare if one is needed.

        Call this from one thread at a time, which need not be the writing one. Raises `OSError` if
        there is no space. The next segment then requests a spare again.
        """
        while self._old:
            number = self._old.popleft()
            path = self._directory / segment_name(number)
            if self._is_worth_keeping(path, number):
                spare = self._directory / f"spare-{number}"
                path.rename(spare)
                # Sync the new name first: after a crash, the old name must not have new content.
                sync_directory(self._directory)
                self._spares.append(spare)
            else:
                path.unlink()
            self._segments.pop(number, None)
        while len(self._spares) > MAX_SPARES:
            self._spares.pop().unlink()
        wanted, self._wants_spare = self._wants_spare, False
        if wanted and not self._spares:
            self._add_spare()

    def _is_worth_keeping(self, path: Path, number: int) -> bool:
        if self.key is not None and self._segments[number].key is None:
            return False  # its content is readable
        fits = SEGMENT_BYTES // 2 <= path.stat().st_size <= 2 * SEGMENT_BYTES
        return self._reserves and fits and len(self._spares) < MAX_SPARES

    def _add_spare(self) -> None:
        paths = (self._directory / f"spare-new-{number}" for number in count(1))
        path = next(path for path in paths if not path.exists())
        descriptor = _opened(path)
        try:
            _lengthen(descriptor)
        except OSError:
            path.unlink()
            raise
        finally:
            os.close(descriptor)
        self._spares.append(path)

    def _forget_old_segments(self) -> None:
        """Mark the segments before the first needed entry as old. The one with the last record
        stays."""
        numbers = self._places.numbers
        needed = numbers[0] if numbers else self._segment.number
        while self._needed[0] < needed:
            self._old.append(self._needed.popleft())


def log_bytes(directory: Path) -> int:
    """Return the size of all files of the log in a directory, including spares."""
    size = 0
    for path in directory.iterdir():
        if path.name.startswith(("log-", "spare-")):
            with suppress(FileNotFoundError):
                size += path.lstat().st_size
    return size


def _opened(path: Path) -> int:
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)


def _write_all(descriptor: int, parts: Sequence[bytes], offset: int) -> None:
    written, size = os.pwritev(descriptor, parts, offset), sum(map(len, parts))
    while written < size:  # a repeated write raises the reason
        written += os.pwrite(descriptor, b"".join(parts)[written:], offset + written)


def _lengthen(descriptor: int) -> None:
    """Extend the file durably to the length of a segment, or leave it as it is."""
    size = os.fstat(descriptor).st_size
    try:
        for offset in range(size, SEGMENT_BYTES, ZEROS_AT_ONCE):
            _write_zeros(descriptor, offset, min(ZEROS_AT_ONCE, SEGMENT_BYTES - offset))
    except OSError:
        os.ftruncate(descriptor, size)
        raise
    if size < SEGMENT_BYTES:
        sync_file(descriptor)


def _write_zeros(descriptor: int, offset: int, size: int) -> None:
    _write_all(descriptor, (bytes(size),), offset)


# --- copying a segment with another data key ------------------------------------------------------
# The copy has the same commits. So any mixture of old and new segments that a crash leaves is a
# complete log.


SHARE = 0.5
"""The share of one core's time that copying may take."""

HEAD_BYTES = 64 << 10
"""Enough for the head of a segment."""


@frozen
class SegmentCopy:
    """A copy of a segment with another data key, under another name."""

    path: Path
    segment: Segment
    moved: dict[int, int]
    """The new position of each record, by the old one."""


def copy_segment(directory: Path, segment: Segment, key: DataKey) -> SegmentCopy | None:
    """Copy a segment that is not written to any more. The copy is durable when this returns.

    Returns None if the segment is gone or damaged. Raises `OSError`.
    """
    try:
        data = (directory / segment_name(segment.number)).read_bytes()
    except FileNotFoundError:  # the log does not need it any more
        return None
    records = [*_records(segment, data)]
    end = records[-1].end if records else segment.start
    last = records[-1].counter if records else -1
    after = next((r.counter for r in records_after(data, end, segment) if r.counter > last), None)
    if not records or after is not None or last + 1 != _first_of_next(directory, segment):
        log.error("log-%d is damaged, so its data key stays in use", segment.number)
        return None
    copy, start = new_segment(segment.number, segment.identity, key)
    path = directory / f"spare-copy-{segment.number}"  # which it is, should it stay after a crash
    moved: dict[int, int] = {}
    try:
        with path.open("wb") as file:
            file.write(start)
            for record, pieces in unhurried(_encrypted(records, copy), SHARE):
                moved[record.at] = file.tell()
                file.writelines(pieces)
            file.flush()
            sync_file(file.fileno())
    except OSError:
        path.unlink(missing_ok=True)
        raise
    return SegmentCopy(path, copy, moved)


def _encrypted(
    records: list[Record], copy: Segment
) -> Iterator[tuple[Record, tuple[bytes, bytes]]]:
    for record in records:
        yield record, record_bytes(copy, record.said, record.entries())


def _records(segment: Segment, data: bytes) -> Iterator[Record]:
    """Yield the records of a segment, up to the first gap or damaged record."""
    at, counter = segment.start, None
    while (record := record_at(data, at, segment)) and counter in (None, record.counter - 1):
        yield record
        at, counter = record.end, record.counter


def _first_of_next(directory: Path, segment: Segment) -> int | None:
    """Return the number of the first commit in the next segment; None if there is none."""
    name = segment_name(segment.number + 1)
    try:
        data = (directory / name).read_bytes()
        following = read_segment(data, name)
    except FileNotFoundError, Corrupt, Conflict:
        return None
    record = record_at(data, following.start, following)
    return None if record is None else record.counter
