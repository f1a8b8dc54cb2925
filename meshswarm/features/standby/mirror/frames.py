"""Encode the frames of a link, and the record that each node keeps beside its images.

A frame has a header with the version, the kind, the payload's length and two numbers, and then the
payload. The link authenticates the bytes, so frames have no checksum.
"""

import json
import struct
from collections.abc import Buffer, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from meshswarm.features.standby.mirror.interface import IMAGE, MIB, ImageStore, MirrorLimits

VERSION: Final = 1
RECORD_VERSION: Final = 1

HEADER: Final = struct.Struct("<HHIQQ")
PAYLOAD_BYTES_MAX: Final = MIB
FRAME_BYTES_MAX: Final = HEADER.size + PAYLOAD_BYTES_MAX

# The kinds are plain numbers, because each write needs one. First come those of the primary.
HELLO: Final = 1
"""The first frame of a link, with the epoch and the `geometry`."""
BEGIN: Final = 2
"""Begin to catch up on a clone. The payload lists the primary's snapshots."""
COMPARE: Final = 3
"""The payload has the checksums of the region at this offset."""
SWITCH: Final = 4
"""The clone is complete, and replaces the image."""
WRITE: Final = 5
"""Write the payload at this offset."""
DISCARD: Final = 6
"""Punch a hole with this offset and length."""
RESIZE: Final = 7
"""The image has this size."""
FLUSH: Final = 8
"""Make all frames up to this position durable. An idle primary repeats it as a ping."""
SNAPSHOT: Final = 9
"""Clone the present contents as the snapshot with this id."""
DELETE: Final = 10
"""Delete the snapshot with this id."""

HOLDING: Final = 11
"""The answer to HELLO, with the epoch of the standby's data. The payload lists its snapshots."""
WANT: Final = 12
"""The answer to COMPARE, with the offset. The payload has a 1 for each block to send, else a 0."""
FLUSHED: Final = 13
"""The answer to FLUSH, with the position."""

_WITH_PAYLOAD = frozenset({BEGIN, COMPARE, WRITE, HOLDING, WANT})


class BadMirrorFrame(Exception):
    """Raised for bytes that are not a frame, or for a frame that the protocol forbids here."""


def header(kind: int, first: int = 0, second: int = 0, payload_bytes: int = 0) -> bytes:
    """Return the header of a frame, which is all of a frame without a payload."""
    return HEADER.pack(VERSION, kind, payload_bytes, first, second)


def frame(kind: int, first: int, payload: bytes) -> bytes:
    """Return a frame with a small payload."""
    return header(kind, first, 0, len(payload)) + payload


def read_header(data: Buffer, offset: int) -> tuple[int, int, int, int]:
    """Return the kind, the two numbers and the payload's length of the frame at `offset`."""
    version, kind, length, first, second = HEADER.unpack_from(data, offset)
    if version != VERSION:
        raise BadMirrorFrame(f"the frame has version {version}, and this node knows {VERSION}")
    if not HELLO <= kind <= FLUSHED or length > (PAYLOAD_BYTES_MAX if kind in _WITH_PAYLOAD else 0):
        raise BadMirrorFrame(f"no frame has the kind {kind} and a payload of {length} bytes")
    return kind, first, second, length


def geometry(limits: MirrorLimits) -> int:
    """Return the sizes on which both ends of a link must agree, as one number."""
    return limits.region_bytes << 32 | limits.block_bytes


# --- snapshots ------------------------------------------------------------------------------------


def snapshot_id(epoch: int, number: int) -> int:
    """Return the id of a snapshot. Ids grow with time, and no two primaries use the same id."""
    return epoch << 32 | number


def image_name(snapshot: int) -> str:
    """Return the name of a snapshot in the store. The id 0 stands for the live image."""
    return f"snapshot-{snapshot >> 32}-{snapshot & 0xFFFFFFFF}" if snapshot else IMAGE


def snapshots_in(names: Iterable[str]) -> list[int]:
    """Return the ids of the snapshots among the names of images, oldest first."""
    found = []
    for name in names:
        match name.split("-"):
            case ["snapshot", epoch, number] if epoch.isdecimal() and number.isdecimal():
                found.append(snapshot_id(int(epoch), int(number)))
    return sorted(found)


def pack_snapshots(snapshots: Sequence[int]) -> bytes:
    """Return the payload that lists these snapshots."""
    return struct.pack(f"<{len(snapshots)}Q", *snapshots)


def unpack_snapshots(payload: memoryview, limits: MirrorLimits) -> set[int]:
    """Return the snapshots that a payload lists."""
    count, rest = divmod(len(payload), 8)
    if rest or count > limits.snapshots:
        raise BadMirrorFrame(f"a list of snapshots cannot have {len(payload)} bytes")
    return set(struct.unpack(f"<{count}Q", payload))


# --- the record -----------------------------------------------------------------------------------


class MirrorRecord(NamedTuple):
    """The facts that a node must remember through a power cut."""

    epoch: int = 0
    round: int = 0
    """With `epoch`, the oldest word of the log on which this node may act."""
    data_epoch: int = 0
    """The epoch in which the image was last in sync; 0 if the node has no complete copy."""
    awaited: Sequence[str] = ()
    """The standbys that this primary may have reported as in sync during `round`."""
    snapshots_taken: int = 0
    bitmaps: Mapping[str, tuple[int, Sequence[int]]] = {}
    """After a primary's clean stop: each standby's newest snapshot, and the regions it lacks."""


class RecordFile:
    """The record of a volume group, and the place where it is saved."""

    def __init__(self, store: ImageStore) -> None:
        """Load the record. Raise ValueError if it is damaged or has another version."""
        self._store = store
        self.value = MirrorRecord()
        if (saved := store.load()) is not None:
            fields = json.loads(saved)
            is_known = isinstance(fields, dict) and fields.pop("version", None) == RECORD_VERSION
            if not is_known or fields.keys() != set(MirrorRecord._fields):
                raise ValueError("the record of the mirror is damaged, or of a later release")
            self.value = MirrorRecord(**fields)
        if IMAGE not in store.names():
            self.value = self.value._replace(data_epoch=0)

    def save(self, value: MirrorRecord) -> None:
        """Make `value` the record, durably."""
        if value != self.value:
            self._store.save(json.dumps({"version": RECORD_VERSION, **value._asdict()}).encode())
            self.value = value
