"""Copy a segment of the log, encrypted with another data key.

The copy has the same commits. So any mixture of old and new segments that a crash leaves is a
complete log.
"""

import logging
from collections.abc import Iterator
from pathlib import Path

from attrs import frozen

from meshswarm.cluster.journal.mark import sync_file
from meshswarm.cluster.journal.records import (
    Record,
    Segment,
    new_segment,
    read_segment,
    record_at,
    record_bytes,
    records_after,
)
from meshswarm.cluster.journal.scan import segment_name
from meshswarm.errors import Conflict, Corrupt
from meshswarm.formats.encryption.data_keys import DataKey
from meshswarm.pacing.thread_pace import unhurried

log = logging.getLogger("meshswarm.journal")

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
