"""Keep a copy as a standby: apply the primary's frames in order, to the image or to a clone."""

from contextlib import suppress

from meshswarm.features.standby.mirror import frames
from meshswarm.features.standby.mirror.catch_up import CHECKSUM_BYTES, HOLE, checksums, runs
from meshswarm.features.standby.mirror.frames import BadMirrorFrame, RecordFile, header, image_name
from meshswarm.features.standby.mirror.interface import (
    IMAGE,
    STAGING,
    ImageStore,
    MirrorLimits,
    MirrorLink,
    Roles,
)
from meshswarm.ids import NodeId


class StandbySide:
    """A node's time as a standby of one primary."""

    def __init__(
        self, store: ImageStore, record: RecordFile, limits: MirrorLimits, roles: Roles
    ) -> None:
        self._store, self._record, self._limits, self._roles = store, record, limits, roles
        self._link: MirrorLink | None = None
        self._is_greeted = False
        self._target = ""
        """The image that frames change: none before BEGIN, then the clone, then the image."""
        self._size = 0
        self._is_unsynced = False
        self._rest_ticks = 0
        self.fault = self.link_fault = ""
        self.received_bytes = 0
        if roles.is_taking_over and record.value.data_epoch:
            store.sync(IMAGE)

    @property
    def is_linked(self) -> bool:
        """Return whether the primary's frames change this node's copy."""
        return bool(self._target)

    def accept(self, link: MirrorLink, node_id: NodeId) -> None:
        """Take a link of the primary in place of the last one, or close it."""
        if node_id != self._roles.primary or self._roles.is_taking_over or self._rest_ticks:
            link.close()
        else:
            self.close()
            self._link = link

    def tick(self) -> None:
        """Count down the pause after a fault of the disk."""
        self._rest_ticks = max(0, self._rest_ticks - 1)

    def closed(self, link: MirrorLink) -> None:
        """Forget a link."""
        if link is self._link:
            self.close()

    def close(self) -> None:
        """Close the link. The clone stays, so that the next catch-up need not send it again."""
        if self._link is not None:
            self._link.close()
        self._link, self._is_greeted, self._target = None, False, ""

    def handle(
        self, link: MirrorLink, kind: int, first: int, second: int, payload: memoryview
    ) -> None:
        """Handle a frame, unless its link has been closed."""
        if link is not self._link:
            return
        try:
            if not self._target:
                self._begin(link, kind, first, second, payload)
            elif kind == frames.WRITE:
                self._check_range(first, len(payload))
                self._store.write(self._target, first, payload)
                self._is_unsynced = True
                if self._target == STAGING:
                    self.received_bytes += len(payload)
            elif kind == frames.FLUSH:
                if self._is_unsynced:
                    self._store.sync(self._target)
                    self._is_unsynced = False
                link.send(header(frames.FLUSHED, first))
            else:
                self._apply(link, kind, first, second, payload)
        except OSError as error:
            # No later frame may be applied, so the image stays as after a power cut.
            self.close()
            self.fault = f"cannot keep the copy: {error}"
            self._rest_ticks = self._limits.rest_ticks
            with suppress(OSError):  # the fault is reported; this only gives the space back
                self._store.delete(STAGING)

    def _begin(
        self, link: MirrorLink, kind: int, first: int, second: int, payload: memoryview
    ) -> None:
        # HELLO changes nothing, since it may come late, on a link that the primary has given up.
        if kind == frames.HELLO and not self._is_greeted:
            if first != self._roles.epoch:
                raise BadMirrorFrame(f"the link has epoch {first}, and not {self._roles.epoch}")
            if second != frames.geometry(self._limits):
                raise BadMirrorFrame("the primary uses other sizes of blocks and regions")
            self._is_greeted = True
            snapshots = frames.pack_snapshots(frames.snapshots_in(self._store.names()))
            link.send(frames.frame(frames.HOLDING, self._record.value.data_epoch, snapshots))
        elif kind == frames.BEGIN and self._is_greeted:
            self._prepare_clone(frames.unpack_snapshots(payload, self._limits))
            self._target, self._size = STAGING, self._store.size(STAGING)
            self.received_bytes = 0
        else:
            raise BadMirrorFrame(f"a link cannot begin with a frame of kind {kind}")

    def _prepare_clone(self, wanted: set[int]) -> None:
        """Delete the snapshots that the primary lacks, and make the clone unless it exists."""
        store, names = self._store, set(self._store.names())
        for snapshot in frames.snapshots_in(names):
            if snapshot not in wanted:
                store.delete(image_name(snapshot))
        if STAGING in names:
            return
        if IMAGE in names:
            store.clone(IMAGE, STAGING)
        else:
            store.create(STAGING)

    def _apply(
        self, link: MirrorLink, kind: int, first: int, second: int, payload: memoryview
    ) -> None:
        store, limits, is_clone = self._store, self._limits, self._target == STAGING
        match kind:
            case frames.DISCARD:
                self._check_range(first, second)
                store.discard(self._target, first, second)
                self._is_unsynced = True
            case frames.RESIZE:
                least = limits.region_bytes if is_clone else self._size
                if first % limits.region_bytes or not least <= first <= limits.image_bytes:
                    raise BadMirrorFrame(f"the image cannot get a size of {first} bytes")
                store.resize(self._target, first)
                self._size, self._is_unsynced = first, True
            case frames.SNAPSHOT:
                held = frames.snapshots_in(store.names())
                if not first or first in held or len(held) >= limits.snapshots:
                    raise BadMirrorFrame(f"cannot add the snapshot with the id {first}")
                store.clone(self._target, image_name(first))
            case frames.DELETE:
                if first in frames.snapshots_in(store.names()):
                    store.delete(image_name(first))
            case frames.COMPARE if is_clone:
                link.send(frames.frame(frames.WANT, first, self._compare(first, payload)))
            case frames.SWITCH if is_clone:
                store.sync(STAGING)
                store.rename(STAGING, IMAGE)
                self._record.save(self._record.value._replace(data_epoch=self._roles.epoch))
                self._target, self._is_unsynced = IMAGE, False
                self.fault = self.link_fault = ""
            case _:
                raise BadMirrorFrame(f"the standby expects no frame of kind {kind} now")

    def _compare(self, region: int, payload: memoryview) -> bytes:
        """Punch the primary's holes into the clone. Return a flag for each block that differs."""
        region_bytes, block_bytes = self._limits.region_bytes, self._limits.block_bytes
        self._check_range(region, region_bytes)
        if region % region_bytes or len(payload) != region_bytes // block_bytes * CHECKSUM_BYTES:
            raise BadMirrorFrame(f"the checksums at {region} are not those of one region")
        starts = range(0, len(payload), CHECKSUM_BYTES)
        theirs = [bytes(payload[start : start + CHECKSUM_BYTES]) for start in starts]
        for offset, length in runs((checksum == HOLE for checksum in theirs), region, block_bytes):
            self._store.discard(STAGING, offset, length)
        self._is_unsynced = True
        ours = checksums(self._store, STAGING, region, self._limits)
        return bytes(own != other for own, other in zip(ours, theirs, strict=True))

    def _check_range(self, offset: int, length: int) -> None:
        if not length or offset + length > self._size:
            raise BadMirrorFrame(f"{length} bytes at {offset} are not within {self._size} bytes")
