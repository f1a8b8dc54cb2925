"""Define what the mirror's core is told, what it reports, and what it needs from its shell."""

from collections.abc import Buffer, Collection
from enum import StrEnum
from typing import NamedTuple, Protocol

from meshswarm.ids import NodeId

MIB = 1 << 20

TICK_MS = 100
"""The time between two calls of `Mirror.tick`. The shell does not make up for ticks it missed."""

IMAGE = "image"
"""The name of the image that the primary serves, and with which a standby would take over."""

STAGING = "staging"
"""The name of the clone on which a standby catches up."""


class NotPrimary(Exception):
    """Raised for a request that this node cannot serve, now or later in this epoch."""


class MirrorLimits(NamedTuple):
    """Sizes and times. Only tests change the first two, which are part of the protocol."""

    block_bytes: int = 16 << 10
    """The unit that has a checksum, and that is sent if the checksums differ."""
    region_bytes: int = MIB
    """The unit of the bitmap. The size of an image is a multiple of it."""
    image_bytes: int = 1 << 50
    snapshots: int = 4096
    unanswered_bytes: int = 16 * MIB
    """Writes wait while a standby has not answered this many bytes."""
    open_regions: int = 4
    """The number of regions that are compared at the same time."""
    ping_ticks: int = 2
    overdue_ticks: int = 6
    """The time without an answer after which the volume group's traffic is held."""
    withdraw_ticks: int = 20
    """The time without an answer after which the primary asks the log to withdraw a standby."""
    silent_ticks: int = 100
    """The time without a frame after which a link is replaced."""
    retry_ticks: int = 10
    """The pause before the next link to a standby for which no flush waits."""
    rest_ticks: int = 300
    """The pause after a standby's disk has failed, and the longest one after a withdrawal."""


class Roles(NamedTuple):
    """The log's word about a volume group. It may arrive late, twice, or after a later one."""

    epoch: int
    """Grows with each takeover, from 1. An epoch has one primary."""
    round: int
    """Grows with each change of the other fields, and with each withdrawal."""
    primary: NodeId
    standbys: frozenset[NodeId] = frozenset()
    synchronous: frozenset[NodeId] = frozenset()
    """The standbys that have every answered flush."""
    is_taking_over: bool = False
    """Whether the standbys must refuse this epoch. A later round can call the takeover off."""
    may_go_alone: bool = False
    """Whether the primary withdraws silent standbys itself. The log then relies on no standby."""


class MirrorRole(StrEnum):
    """The role of a node in a volume group."""

    NONE = "none"
    PRIMARY = "primary"
    STANDBY = "standby"


class CopyProgress(NamedTuple):
    """A standby's copy, as the primary sees it."""

    is_in_sync: bool
    """Whether the log may name the standby as synchronous, in the round of this status only."""
    is_connected: bool
    should_withdraw: bool
    """Whether flushes have waited for the standby so long that the log should withdraw it."""
    progress: float
    """How far the standby has caught up, from 0 to 1."""
    sent_bytes: int
    """The data that its latest catch-up has sent."""


class MirrorStatus(NamedTuple):
    """The status of one node in a volume group, for the log and the reports."""

    role: MirrorRole
    epoch: int
    round: int
    """With `epoch`, the word on which this status rests; zeros before the first word."""
    data_epoch: int
    """The epoch in which the image was last in sync; 0 if the node has no complete copy."""
    has_refused: bool = False
    """Whether this standby has a copy and durably refuses the epoch, so that it can take over."""
    holds_traffic: bool = False
    """Whether an answer is overdue, so that the volume group's traffic must be held."""
    copies: frozendict[NodeId, CopyProgress] = frozendict()
    fault: str = ""
    """The fault of this node's disk or data."""
    has_failed: bool = False
    """Whether that fault has ended this node's time as the primary."""
    is_linked: bool = False
    """Whether this standby gets frames from its primary."""
    received_bytes: int = 0
    """The data that this standby's latest catch-up has received."""
    link_fault: str = ""
    """Why this node has given up a link since the last catch-up, such as for a bad frame."""


class ImageStore(Protocol):
    """The images and the record of one volume group on one node. Calls block.

    Each call may raise `OSError`. ENOSPC and EDQUOT mean a full disk, and all else a failed one.
    A write or discard that fails may be done in part. After a failed `sync`, reads must not return
    cached data that the disk has lost. `write`, `discard` and `resize` are durable after `sync`.
    All other changes are atomic, and durable when they return.
    """

    def names(self) -> Collection[str]:
        """Return the names of all images."""

    def create(self, name: str) -> None:
        """Create an image of size 0."""

    def clone(self, source: str, name: str) -> None:
        """Create an image with the present contents of `source`, including unsynced writes."""

    def rename(self, source: str, name: str) -> None:
        """Rename an image, and replace any image that has the new name."""

    def delete(self, name: str) -> None:
        """Delete an image."""

    def size(self, name: str) -> int:
        """Return the size of an image in bytes."""

    def resize(self, name: str, size: int) -> None:
        """Cut an image off at `size`, or extend it with a hole."""

    def next_data(self, name: str, offset: int) -> int | None:
        """Return the first offset from `offset` on that is not in a hole, as SEEK_DATA does."""

    def differences(self, name: str, other: str) -> Collection[tuple[int, int]]:
        """Return offsets and lengths outside of which two images are equal. This reads no data."""

    def read(self, name: str, offset: int, length: int) -> Buffer:
        """Return at most 1 MiB. The buffer need only stay valid until the next `read`."""

    def write(self, name: str, offset: int, data: Buffer) -> None:
        """Write all of `data`."""

    def discard(self, name: str, offset: int, length: int) -> None:
        """Punch a hole, which reads as zeros."""

    def sync(self, name: str) -> None:
        """Make the contents and the size of an image durable."""

    def load(self) -> bytes | None:
        """Return the record that was saved last, or None if there is none."""

    def save(self, record: bytes) -> None:
        """Replace the record. This should work on a full disk too, since takeovers need it."""


class MirrorLink(Protocol):
    """An ordered, authenticated stream of bytes between a primary and a standby.

    No call blocks, raises, or calls the core. The link copies what it cannot send at once, and the
    core limits that amount. The shell reports a broken link with `Mirror.closed`.
    """

    def queue(self, header: bytes, payload: Buffer) -> None:
        """Send a frame, which may linger until the next `send`, as with MSG_MORE."""

    def send(self, frame: bytes) -> None:
        """Send a frame and all before it at once."""

    def close(self) -> None:
        """Close the link. Bytes that are under way may be lost."""


class MirrorShell(Protocol):
    """The program that drives the core. Neither method may call the core."""

    def connect(self, node_id: NodeId) -> MirrorLink:
        """Return a new link to a standby at once. It holds frames until it is connected."""

    def flushed(self, token: int, is_durable: bool) -> None:
        """Answer a flush. It fails only if the node ceases to be the primary, or its disk fails."""
