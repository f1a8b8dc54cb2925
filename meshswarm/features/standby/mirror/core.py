"""Define `Mirror`, one node's part in one volume group. It takes the role that the log gives it."""

from meshswarm.features.standby.mirror import frames
from meshswarm.features.standby.mirror.frames import HEADER, BadMirrorFrame, RecordFile
from meshswarm.features.standby.mirror.interface import (
    IMAGE,
    ImageStore,
    MirrorLimits,
    MirrorLink,
    MirrorRole,
    MirrorShell,
    MirrorStatus,
    NotPrimary,
    Roles,
)
from meshswarm.features.standby.mirror.primary import DISK_FULL, PrimarySide
from meshswarm.features.standby.mirror.standby import StandbySide
from meshswarm.ids import NodeId

DEFAULT_LIMITS = MirrorLimits()


class Mirror:
    """The core's interface. It is not thread-safe, and calls the store and the links directly.

    The requests of the file system raise `NotPrimary` on any other node, and once the disk has
    failed. Those that return False must be repeated after the next `receive`, `tell` or `tick`.
    """

    def __init__(
        self,
        node_id: NodeId,
        store: ImageStore,
        shell: MirrorShell,
        limits: MirrorLimits = DEFAULT_LIMITS,
    ) -> None:
        self._node_id, self._store, self._shell, self._limits = node_id, store, shell, limits
        self._record = RecordFile(store)
        self._roles: Roles | None = None
        self._primary: PrimarySide | None = None
        self._standby: StandbySide | None = None
        self._needs_role = False
        """Whether the disk has kept this node from taking its role, so that ticks try again."""
        self._fault, self._has_failed = "", False

    def create(self, size: int) -> None:
        """Make the first image of a new volume group, or adopt the image that is in the store."""
        store, limits = self._store, self._limits
        if self._record.value.data_epoch:
            raise ValueError("the volume group has data on this node already")
        least = store.size(IMAGE) if IMAGE in store.names() else 0
        if size % limits.region_bytes or not max(1, least) <= size <= limits.image_bytes:
            raise ValueError(f"the image cannot have a size of {size} bytes")
        if IMAGE not in store.names():
            store.create(IMAGE)
        store.resize(IMAGE, size)
        store.sync(IMAGE)
        self._record.save(self._record.value._replace(data_epoch=1))

    # --- the log and the clock --------------------------------------------------------------------

    def tell(self, roles: Roles) -> None:
        """Take the log's word, unless this node knows a later one.

        A node without a record cannot know that, so its first word must come from the leader.
        """
        before, saved, word = self._roles, self._record.value, (roles.epoch, roles.round)
        if word < (saved.epoch, saved.round) or (before and word <= (before.epoch, before.round)):
            return
        self._roles = roles
        if before is not None and before.epoch == roles.epoch and not self._needs_role:
            if self._primary is not None:
                self._primary.tell(roles)
            if roles.primary == self._node_id:
                return
            is_standby = self._node_id in roles.standbys
            if self._standby and is_standby and not (before.is_taking_over or roles.is_taking_over):
                return
        self._take_role(roles)

    def tick(self) -> None:
        """Let `TICK_MS` pass."""
        if self._needs_role and self._roles is not None:
            self._take_role(self._roles)
        elif side := self._primary or self._standby:
            side.tick()

    def stop(self) -> None:
        """Stop cleanly. After an `OSError`, the next start is like one after a crash."""
        primary = self._primary
        self._end_role()
        if primary is not None:
            primary.save_bitmaps()

    def status(self) -> MirrorStatus:
        """Return what the log and the reports need to know."""
        roles, data_epoch = self._roles, self._record.value.data_epoch
        if roles is None:
            return MirrorStatus(MirrorRole.NONE, 0, 0, data_epoch)
        status = MirrorStatus(MirrorRole.NONE, roles.epoch, roles.round, data_epoch)
        if (side := self._primary or self._standby) is None:
            return status._replace(fault=self._fault, has_failed=self._has_failed)
        status = status._replace(fault=side.fault, link_fault=side.link_fault)
        if isinstance(side, StandbySide):
            return status._replace(
                role=MirrorRole.STANDBY,
                has_refused=roles.is_taking_over and data_epoch > 0,
                is_linked=side.is_linked,
                received_bytes=side.received_bytes,
            )
        peers = side.peers
        is_overdue = any(peer.late_ticks >= self._limits.overdue_ticks for peer in peers.values())
        return status._replace(
            role=MirrorRole.PRIMARY,
            holds_traffic=is_overdue or roles.is_taking_over,
            copies=frozendict({node_id: peer.progress() for node_id, peer in peers.items()}),
        )

    def _take_role(self, roles: Roles) -> None:
        self._end_role()
        store, record, limits = self._store, self._record, self._limits
        try:
            if roles.primary != self._node_id:
                # From here on, no restart brings back an earlier epoch, or ends a refusal.
                saved = record.value._replace(epoch=roles.epoch, round=roles.round)
                record.save(saved._replace(awaited=(), bitmaps={}))
                if self._node_id in roles.standbys:
                    self._standby = StandbySide(store, record, limits, roles)
            elif record.value.data_epoch:
                self._primary = PrimarySide(store, record, self._shell, limits, roles)
                self._primary.tick()
            else:
                self._fault = "this node is named as the primary, but has no copy of the data"
        except OSError as error:
            self._needs_role, self._fault = True, f"cannot use the disk: {error}"

    def _end_role(self) -> None:
        side = self._primary or self._standby
        self._primary = self._standby = None
        self._needs_role, self._fault, self._has_failed = False, "", False
        if side is not None:
            side.close()

    def _fail(self, error: OSError) -> NotPrimary:
        """Stop serving, since the image may have lost writes. A new `Mirror` can try again."""
        self._end_role()
        self._fault, self._has_failed = f"the disk has failed: {error}", True
        return NotPrimary(self._fault)

    # --- requests of the file system --------------------------------------------------------------

    @property
    def size(self) -> int:
        """The size of the primary's image in bytes."""
        return self._serving().size

    def write(self, offset: int, data: bytes | memoryview) -> bool:
        """Write at most 1 MiB, and send it. The core keeps no reference to `data`."""
        try:
            return (self._primary or self._serving()).write(offset, data)
        except OSError as error:
            raise self._fail(error) from error

    def discard(self, offset: int, length: int) -> bool:
        """Punch a hole into every copy."""
        try:
            return self._serving().discard(offset, length)
        except OSError as error:
            raise self._fail(error) from error

    def grow(self, size: int) -> bool:
        """Extend every copy to `size`, which is a multiple of the size of a region."""
        try:
            return self._serving().grow(size)
        except OSError as error:
            raise self._fail(error) from error

    def flush(self, token: int) -> None:
        """Call the shell's `flushed` once all earlier changes are durable on each awaited copy."""
        try:
            (self._primary or self._serving()).flush(token)
        except OSError as error:
            self._fail(error)  # this answers the flush

    def snapshot(self) -> str:
        """Take a snapshot, and return its name. Raise `OSError` if the disk is full."""
        try:
            return self._serving().snapshot()
        except OSError as error:
            if error.errno in DISK_FULL:
                raise
            raise self._fail(error) from error

    def delete_snapshot(self, name: str) -> None:
        """Delete a snapshot on every node. Raise `OSError` if a full disk prevents it."""
        try:
            self._serving().delete_snapshot(name)
        except OSError as error:
            if error.errno in DISK_FULL:
                raise
            raise self._fail(error) from error

    def snapshots(self) -> list[str]:
        """Return the names of this node's snapshots, oldest first."""
        return list(map(frames.image_name, frames.snapshots_in(self._store.names())))

    def _serving(self) -> PrimarySide:
        if self._primary is None:
            raise NotPrimary(self._fault or "this node is not the primary of the volume group")
        return self._primary

    # --- links ------------------------------------------------------------------------------------

    def accept(self, link: MirrorLink, node_id: NodeId) -> None:
        """Take a link that the authenticated node `node_id` has opened, or close it."""
        if self._standby is None:
            link.close()
        else:
            self._standby.accept(link, node_id)

    def receive(self, link: MirrorLink, data: memoryview) -> int:
        """Handle the complete frames in `data`, and return their length. Bad ones end the link."""
        if (side := self._primary or self._standby) is None:
            return len(data)
        done, available, header_bytes = 0, len(data), HEADER.size
        try:
            while (start := done + header_bytes) <= available:
                kind, first, second, length = frames.read_header(data, done)
                if start + length > available:
                    break
                done = start + length
                side.handle(link, kind, first, second, data[start:done])
        except BadMirrorFrame as error:
            side.link_fault = str(error)
            side.closed(link)
            return available
        return done

    def closed(self, link: MirrorLink) -> None:
        """Take note that a link has broken, or could not connect."""
        if side := self._primary or self._standby:
            side.closed(link)
