"""Serve the image as its primary: send each change in order, and answer flushes.

The *position* counts the bytes of the stream. A standby is *awaited* if flushes wait for it: from
the moment at which it has caught up, until the log begins a later round without it.
"""

import errno
from collections import deque
from collections.abc import Buffer
from typing import NamedTuple

from meshswarm.features.standby.mirror import frames
from meshswarm.features.standby.mirror.catch_up import Bitmap, CatchUp
from meshswarm.features.standby.mirror.frames import (
    HEADER,
    VERSION,
    BadMirrorFrame,
    RecordFile,
    header,
    image_name,
)
from meshswarm.features.standby.mirror.interface import (
    IMAGE,
    STAGING,
    CopyProgress,
    ImageStore,
    MirrorLimits,
    MirrorLink,
    MirrorShell,
    Roles,
)
from meshswarm.ids import NodeId

DISK_FULL = frozenset({errno.ENOSPC, errno.EDQUOT})

_HEADER_BYTES = HEADER.size


class SentFlush(NamedTuple):
    """A FLUSH frame that has no answer yet."""

    position: int
    ranges: list[tuple[int, int]] | None
    """The changes since the FLUSH before it; None if it went to the clone and not to the image."""
    newest_snapshot: int


class StandbyPeer:
    """The primary's record of one standby."""

    def __init__(self, limits: MirrorLimits, snapshots: list[int]) -> None:
        self._limits, self._snapshots = limits, snapshots
        self.changed = Bitmap(limits.region_bytes, (0, limits.image_bytes))
        """Where the standby's image may differ, apart from the changes that are under way."""
        self.newest_snapshot = 0
        """The bitmap covers the changes since this snapshot only."""
        self.is_awaited = False
        self.durable = 0
        """The position up to which the standby's image is durable."""
        self.late_ticks = 0
        """The time for which flushes have waited, or would have, without progress."""
        self.pause_ticks, self.rest_ticks = 0, limits.retry_ticks
        """The time until the next link, and the pause after the next withdrawal."""
        self.sent_bytes = 0

        self.link: MirrorLink | None = None
        self.catch_up: CatchUp | None = None
        self.stream: MirrorLink | None = None
        """The link, once the standby has been told to switch. The standby is awaited then."""
        self.has_switched = False
        self.silent_ticks = 0
        self.asked = self.answered = 0
        """The positions of the last FLUSH on this link, and of the last answer."""
        self.flushes: deque[SentFlush] = deque()
        self._ranges: list[tuple[int, int]] = []

    def holds_writes(self, position: int) -> bool:
        """Return whether writes must wait for this standby.

        A standby that catches up slows the writer too, or it might never finish. It does so only
        while it answers.
        """
        limits = self._limits
        if self.is_awaited:
            return position - self.durable >= limits.unanswered_bytes
        return (
            self.catch_up is not None
            and self.catch_up.is_live
            and position - self.answered >= limits.unanswered_bytes
            and self.silent_ticks < limits.overdue_ticks
        )

    def forward(self, head: bytes, data: Buffer, offset: int, length: int, position: int) -> None:
        """Send a write or discard that ends at `position`, or note it for later."""
        limit = self._limits.unanswered_bytes
        if self.stream is not None:
            self.stream.queue(head, data)
            self._ranges.append((offset, length))
        else:
            self.changed.add(offset, length)
            if self.catch_up is None:
                return
            may_send = self.asked - self.answered < limit
            self.catch_up.forward(head, data, offset, length, may_send)
        if 4 * (position - self.asked) >= limit:  # answers arrive before the limit is reached
            self.ask(position)

    def ask(self, position: int) -> None:
        """Ask the standby to make the stream durable up to `position`."""
        assert self.link is not None
        self.link.send(HEADER.pack(VERSION, frames.FLUSH, 0, position, 0))
        ranges = None if self.stream is None else self._ranges
        self.flushes.append(
            SentFlush(position, ranges, self._snapshots[-1] if self._snapshots else 0)
        )
        self.asked, self._ranges = position, []

    def note_answer(self, position: int) -> None:
        """Take the answer to the oldest FLUSH."""
        if not self.flushes or self.flushes[0].position != position:
            raise BadMirrorFrame(f"no flush at position {position} waits for an answer")
        self.answered, ranges, newest_snapshot = self.flushes.popleft()
        if ranges is not None:
            self.durable, self.newest_snapshot = position, newest_snapshot
            self.has_switched, self.late_ticks = True, 0
            self.changed.edges.clear()

    def disconnect(self) -> None:
        """Close the link, and move the unanswered changes into the bitmap."""
        if self.link is not None:
            self.link.close()
        for ranges in (*(flush.ranges or () for flush in self.flushes), self._ranges):
            for offset, length in ranges:
                self.changed.add(offset, length)
        self.flushes.clear()
        self._ranges = []
        self.link = self.stream = self.catch_up = None
        self.has_switched, self.pause_ticks = False, self._limits.retry_ticks

    def progress(self) -> CopyProgress:
        """Return what the log and the reports need to know."""
        return CopyProgress(
            is_in_sync=self.has_switched and self.late_ticks < self._limits.overdue_ticks,
            is_connected=self.catch_up is not None or self.stream is not None,
            should_withdraw=self.late_ticks >= self._limits.withdraw_ticks,
            progress=self.catch_up.progress if self.catch_up else float(self.stream is not None),
            sent_bytes=self.sent_bytes,
        )


class PrimarySide:
    """A node's time as the primary of one epoch. An `OSError` of a method ends that time."""

    def __init__(
        self,
        store: ImageStore,
        record: RecordFile,
        shell: MirrorShell,
        limits: MirrorLimits,
        roles: Roles,
    ) -> None:
        self._store, self._record, self._shell, self._limits = store, record, shell, limits
        names, saved = store.names(), record.value
        if STAGING in names:
            store.delete(STAGING)
        store.sync(IMAGE)
        self.size = store.size(IMAGE)
        self.snapshots = frames.snapshots_in(names)
        self.peers: dict[NodeId, StandbyPeer] = {}
        self.fault = self.link_fault = ""
        self._position = self._synced = 1
        """No standby has position 1, so even a flush without writes waits until they are equal."""
        self._flushes: deque[tuple[int, int]] = deque()
        """The position and the token of each flush that is durable here, and not yet answered."""
        self._roles = roles
        self._meet(roles)
        is_same_round = (saved.epoch, saved.round) == (roles.epoch, roles.round)
        awaited = saved.awaited if is_same_round else ()
        for node_id, peer in self.peers.items():
            peer.is_awaited |= node_id in awaited
            if saved.epoch == roles.epoch and node_id in saved.bitmaps:
                peer.newest_snapshot, edges = saved.bitmaps[node_id]
                peer.changed = Bitmap(limits.region_bytes, edges)
        # The first write outdates the saved bitmaps, so they must be gone before it.
        saved = saved._replace(epoch=roles.epoch, round=roles.round, data_epoch=roles.epoch)
        record.save(saved._replace(awaited=awaited, bitmaps={}))

    # --- requests of the file system --------------------------------------------------------------

    def write(self, offset: int, data: bytes | memoryview) -> bool:
        """Write here, and send the write. Return False if it must be repeated later."""
        length = len(data)
        if not (
            offset >= 0 and 0 < length <= frames.PAYLOAD_BYTES_MAX and offset + length <= self.size
        ):
            raise ValueError(f"cannot write {length} bytes at {offset} of {self.size}")
        if self._is_held():
            return False
        try:
            self._store.write(IMAGE, offset, data)
        except OSError as error:
            self._note_full_disk(error)
            # A part may have been written, and the standbys must get the same part.
            data = memoryview(self._store.read(IMAGE, offset, length))
        else:
            self.fault = ""
        head = HEADER.pack(VERSION, frames.WRITE, length, offset, 0)
        self._position = position = self._position + _HEADER_BYTES + length
        for peer in self.peers.values():
            peer.forward(head, data, offset, length, position)
        return not self.fault

    def discard(self, offset: int, length: int) -> bool:
        """Punch a hole here, and send the discard. Return False if it must be repeated later."""
        if not 0 <= offset < offset + length <= self.size:
            raise ValueError(f"cannot discard {length} bytes at {offset} of {self.size}")
        if self._is_held():
            return False
        self._position += _HEADER_BYTES
        try:
            self._store.discard(IMAGE, offset, length)
        except OSError as error:
            self._note_full_disk(error)
            for peer in self.peers.values():  # the range is too long to read what has happened
                peer.disconnect()
                peer.changed.add(offset, length)
            return False
        for peer in self.peers.values():
            peer.forward(
                header(frames.DISCARD, offset, length), b"", offset, length, self._position
            )
        return True

    def grow(self, size: int) -> bool:
        """Extend the image with a hole. Return False if that must be repeated later."""
        if size % self._limits.region_bytes or not self.size <= size <= self._limits.image_bytes:
            raise ValueError(f"an image of {self.size} bytes cannot grow to {size}")
        try:
            self._store.resize(IMAGE, size)
        except OSError as error:
            self._note_full_disk(error)
            return False
        self.size = size
        self._position += _HEADER_BYTES
        for peer in self.peers.values():
            if peer.link and (peer.stream or (peer.catch_up and peer.catch_up.is_live)):
                peer.link.send(header(frames.RESIZE, size))
        return True

    def flush(self, token: int) -> None:
        """Ask the standbys to flush, and flush here meanwhile."""
        position = self._position
        for peer in self.peers.values():
            if peer.stream is not None and peer.asked < position:
                peer.ask(position)
        self._flushes.append((position, token))
        if self._synced < position:
            self._store.sync(IMAGE)
            self._synced = position
        self._answer_flushes()

    def snapshot(self) -> str:
        """Clone the image, and mark this place in the stream. A full disk changes nothing."""
        if len(self.snapshots) >= self._limits.snapshots:
            raise ValueError(f"a volume group has at most {self._limits.snapshots} snapshots")
        number = self._record.value.snapshots_taken + 1
        self._record.save(self._record.value._replace(snapshots_taken=number))
        snapshot = frames.snapshot_id(self._roles.epoch, number)
        self._store.clone(IMAGE, image_name(snapshot))
        self.snapshots.append(snapshot)
        self._position += _HEADER_BYTES
        for peer in self.peers.values():
            if peer.stream is not None:
                peer.stream.send(header(frames.SNAPSHOT, snapshot))
            elif peer.catch_up is not None:
                peer.catch_up.add_snapshot(snapshot)
        return image_name(snapshot)

    def delete_snapshot(self, name: str) -> None:
        """Delete a snapshot here and on the standbys, unless it is gone already."""
        for snapshot in set(frames.snapshots_in([name])).intersection(self.snapshots):
            self._store.delete(image_name(snapshot))
            self.snapshots.remove(snapshot)
            self._position += _HEADER_BYTES
            for peer in self.peers.values():
                if peer.link and (peer.stream or peer.catch_up):
                    peer.link.send(header(frames.DELETE, snapshot))
                if peer.catch_up is not None:
                    peer.catch_up.remove_snapshot(snapshot)

    def _is_held(self) -> bool:
        for peer in self.peers.values():  # noqa: SIM110 (a generator would cost each write)
            if peer.holds_writes(self._position):
                return True
        return False

    def _note_full_disk(self, error: OSError) -> None:
        if error.errno not in DISK_FULL:
            raise error
        self.fault = f"the disk is full, so writes wait: {error}"

    def _answer_flushes(self) -> None:
        durable = 0 if self._roles.is_taking_over else self._position
        for peer in self.peers.values():
            if peer.is_awaited and peer.durable < durable:
                durable = peer.durable
        while self._flushes and self._flushes[0][0] <= durable:
            self._shell.flushed(self._flushes.popleft()[1], True)

    # --- the log and the clock --------------------------------------------------------------------

    def tell(self, roles: Roles) -> None:
        """Begin a later round of this epoch. No report of an earlier round counts any more."""
        before, self._roles = self._roles, roles
        self._meet(roles)
        for node_id, peer in self.peers.items():
            if peer.is_awaited and node_id not in roles.synchronous:
                is_joining = node_id not in before.synchronous and peer.stream is not None
                is_prompt = peer.late_ticks < self._limits.overdue_ticks
                if not (is_joining and is_prompt and self._save_awaited(node_id)):
                    self._withdraw(peer)
        self._answer_flushes()

    def tick(self) -> None:
        """Open and replace links, send pings, and count the time without answers."""
        limits = self._limits
        for node_id, peer in self.peers.items():
            peer.late_ticks += peer.is_awaited
            if self._roles.may_go_alone and peer.late_ticks >= limits.withdraw_ticks:
                self._withdraw(peer)
                self._answer_flushes()
            if peer.link is None:
                peer.pause_ticks -= 1
                if (peer.pause_ticks <= 0 or peer.is_awaited) and not self._roles.is_taking_over:
                    peer.link, peer.silent_ticks = self._shell.connect(node_id), 0
                    peer.link.send(header(frames.HELLO, self._roles.epoch, frames.geometry(limits)))
                continue
            peer.silent_ticks += 1
            peer.rest_ticks = max(limits.retry_ticks, peer.rest_ticks - peer.has_switched)
            is_idle = peer.stream is not None and peer.silent_ticks >= limits.ping_ticks
            if peer.silent_ticks >= limits.silent_ticks:
                peer.disconnect()
            elif not peer.flushes and (is_idle or peer.catch_up is not None):
                # A clone is synced all along, because flushes will wait for its last sync.
                peer.ask(self._position)

    def close(self) -> None:
        """Close all links, and fail the flushes that wait."""
        for peer in self.peers.values():
            peer.disconnect()
        while self._flushes:
            self._shell.flushed(self._flushes.popleft()[1], False)

    def save_bitmaps(self) -> None:
        """Save what each standby lacks, after `close`, so that the next start compares no more."""
        self._store.sync(IMAGE)
        bitmaps = {
            str(node_id): (peer.newest_snapshot, peer.changed.edges)
            for node_id, peer in self.peers.items()
        }
        self._record.save(self._record.value._replace(bitmaps=bitmaps))

    def _meet(self, roles: Roles) -> None:
        standbys = roles.standbys | roles.synchronous
        for node_id in sorted(self.peers.keys() - standbys):
            self.peers.pop(node_id).disconnect()
        for node_id in sorted(standbys - self.peers.keys()):
            self.peers[node_id] = StandbyPeer(self._limits, self.snapshots)
        for node_id in roles.synchronous:
            self.peers[node_id].is_awaited = True

    def _save_awaited(self, node_id: NodeId) -> bool:
        """Make sure that flushes wait for a standby after a restart too. Return whether they do."""
        if node_id in self._roles.synchronous:
            return True
        saved, number = self._record.value, self._roles.round
        awaited = {node_id, *(saved.awaited if saved.round == number else ())}
        try:
            self._record.save(saved._replace(round=number, awaited=sorted(awaited)))
        except OSError as error:
            self.link_fault = f"cannot save that {node_id} is in sync: {error}"
            return False
        return True

    def _withdraw(self, peer: StandbyPeer) -> None:
        peer.is_awaited, peer.late_ticks = False, 0
        if peer.stream is not None:
            # A standby that is too slow would otherwise pause the commits again and again.
            peer.disconnect()
            peer.pause_ticks = peer.rest_ticks
            peer.rest_ticks = min(2 * peer.rest_ticks, self._limits.rest_ticks)

    # --- frames of the standbys -------------------------------------------------------------------

    def handle(self, link: MirrorLink, kind: int, first: int, _: int, payload: memoryview) -> None:
        """Handle a frame, unless its link has been closed."""
        for node_id, peer in self.peers.items():
            if peer.link is link:
                peer.silent_ticks = 0
                if kind == frames.FLUSHED:
                    peer.note_answer(first)
                    self._answer_flushes()
                    return
                try:
                    self._catch_up(node_id, peer, kind, first, payload)
                except OSError as error:  # a block that cannot be read need not stop the app
                    self.link_fault = f"cannot read the data for {node_id}: {error}"
                    peer.disconnect()

    def closed(self, link: MirrorLink) -> None:
        """Forget a link."""
        for peer in self.peers.values():
            if peer.link is link:
                peer.disconnect()

    def _catch_up(
        self, node_id: NodeId, peer: StandbyPeer, kind: int, first: int, payload: memoryview
    ) -> None:
        assert peer.link is not None
        if kind == frames.WANT and peer.catch_up is not None:
            peer.catch_up.send_wanted(first, payload)
        elif kind == frames.HOLDING and peer.catch_up is None and peer.stream is None:
            held = frames.unpack_snapshots(payload, self._limits)
            missing = [snapshot for snapshot in self.snapshots if snapshot not in held]
            if first != self._roles.epoch or (missing and missing[0] <= peer.newest_snapshot):
                peer.changed.add(0, self._limits.image_bytes)
            peer.link.send(frames.frame(frames.BEGIN, 0, frames.pack_snapshots(self.snapshots)))
            peer.catch_up = CatchUp(self._store, self._limits, peer.link, missing, peer.changed)
            peer.asked = peer.answered = self._position
        else:
            raise BadMirrorFrame(f"the primary expects no frame of kind {kind} now")
        peer.sent_bytes = peer.catch_up.sent_bytes
        if not peer.catch_up.advance():
            return
        if not self._save_awaited(node_id):
            peer.disconnect()
            return
        peer.link.send(header(frames.SWITCH))
        peer.stream, peer.catch_up, peer.is_awaited = peer.link, None, True
        self.link_fault = ""
        peer.ask(self._position)
