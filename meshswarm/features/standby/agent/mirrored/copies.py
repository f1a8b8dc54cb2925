"""Do a standby's work on a mirrored group: let the mirror keep a copy, and offer it in a takeover.

*Invariant:* a catch-up overwrites the copy and its snapshots. So the mirror accepts the primary of
an epoch only after this node has retained what that primary may lack.
"""

from collections.abc import Callable

from attrs import define, evolve

from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.standby.agent.mirrored.mirrors import Mirrors, retain_stranded, roles_of
from meshswarm.features.standby.agent.pools.set_up import AHEAD
from meshswarm.features.standby.agent.promises import Promises
from meshswarm.features.standby.mirror.interface import MirrorStatus
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import CopyState, TakeoverKind, VolumeGroup, snapshot_name
from meshswarm.model.volume_group_messages import CopyStatus
from meshswarm.store.lookups.mirrors import refuses_epoch
from meshswarm.store.topics.volume_groups import ReportStandby

UNLINKED_MS = 45_000
"""After this time without a link, a copy is stuck. A primary pauses for up to 30 s on purpose."""


@define
class _Copy:
    """A standby's knowledge of one revision of a group. Times are those of the boot clock."""

    revision: int
    linked_ms: int
    """When the primary's link was last seen, or could first have come."""
    is_retired: bool = False
    """Whether the node is known to have no live data, and no other volumes of these names."""
    is_open: bool = False
    """Whether the catch-up may begin."""


class MirrorCopies:
    """The standby's part for all mirrored groups of a node.

    `unfit` returns why this node could start no task right now, before the leader knows it.
    """

    def __init__(
        self,
        me: NodeId,
        mirrors: Mirrors,
        promises: Promises,
        boot_ms: Callable[[], int],
        unfit: Callable[[], str],
    ) -> None:
        self._me, self._mirrors, self._promises = me, mirrors, promises
        self._boot_ms, self._unfit = boot_ms, unfit
        self._copies: dict[str, _Copy] = {}

    def _copy(self, row: VolumeGroup) -> _Copy:
        if row.id not in self._copies or self._copies[row.id].revision != row.revision:
            self._copies[row.id] = _Copy(row.revision, self._boot_ms())
        return self._copies[row.id]

    def forget(self, group_id: str) -> None:
        """Forget a volume group of which this node is no longer a standby."""
        self._copies.pop(group_id, None)

    async def status(self, row: VolumeGroup) -> CopyStatus:
        """Return how recent this node's copy is."""
        status = (await self._mirrors.look(row.id)).mirror
        return CopyStatus(
            snapshot=_name_of(row, status),
            received_bytes=status.received_bytes,
        )

    async def drop(self, row: VolumeGroup) -> None:
        """Remove this node's copy. Writes and snapshots that no other node has are retained."""
        await self._retire(row)
        if row.started_epoch < row.epoch and not row.is_ended:
            raise Unavailable("the new primary has yet to set up its data")
        await retain_stranded(self._mirrors, row, await self._mirrors.snapshots(row.id))
        await self._mirrors.close(row.id, deletes=True)

    async def _retire(self, row: VolumeGroup) -> None:
        """End this node's time as the primary, and retain writes that the present data lacks."""
        assert row.mirror is not None, "only a mirrored group has such a copy"
        mirrors = self._mirrors
        epoch = (await mirrors.look(row.id)).mirror.data_epoch
        if epoch > row.epoch:
            raise Conflict(AHEAD)
        await mirrors.unmount(row.id)
        if 0 < epoch < row.mirror.converted_epoch:  # a conversion on this node has never ended
            await mirrors.close(row.id, deletes=True)
        is_given_up = row.is_ended and row.primary == self._me and row.spare_epoch != row.epoch
        if epoch and (epoch <= row.mirror.lossy_epoch or is_given_up):
            await mirrors.retain_image(row.id, epoch)
        await mirrors.hide_all(row.id)

    async def work(self, row: VolumeGroup) -> ReportStandby | None:
        """Give the mirror the log's word. Return the report, unless the row says it already."""
        copy, known, status = self._copy(row), row.standby(self._me), None
        assert known is not None, "only a standby has a copy"
        try:
            status = await self._follow(row, copy)
            obstacle = self._obstacle(row, copy, status)
        except Conflict as error:
            obstacle = error.sentence
        name = _name_of(row, status) if status else ""
        # The store decides whether a complete copy is in sync.
        state = CopyState.BEHIND if name and not row.changes else CopyState.COPYING
        report = ReportStandby(
            id=row.id, node_id=self._me, revision=row.revision, state=state, obstacle=obstacle
        )
        if (
            row.takeover
            and known.offer is None
            and status
            and (offered := self._offered(row, status))
        ):
            silent_ms = self._promises.silent_ms(row.id)
            return evolve(
                report, takeover=row.takeover.number, snapshot=offered, silent_ms=silent_ms
            )
        is_same = (known.state is CopyState.COPYING) == (state is CopyState.COPYING)
        return None if is_same and bool(known.obstacle) == bool(obstacle) else report

    async def _follow(self, row: VolumeGroup, copy: _Copy) -> MirrorStatus:
        mirrors = self._mirrors
        if not copy.is_retired:
            await self._retire(row)
            await mirrors.check_absent(row.id, row.names)
            copy.is_retired = True
        # The row names the stranded snapshots once the primary has set its epoch up.
        if not copy.is_open and row.started_epoch == row.epoch:
            await retain_stranded(mirrors, row, await mirrors.snapshots(row.id))
            copy.is_open = True
        if copy.is_open or refuses_epoch(row):
            return (await mirrors.tell(row.id, roles_of(row))).mirror
        return (await mirrors.look(row.id)).mirror

    def _obstacle(self, row: VolumeGroup, copy: _Copy, status: MirrorStatus) -> str:
        if status.is_linked or row.takeover or not row.is_ready:
            copy.linked_ms = self._boot_ms()
        if fault := self._unfit() or status.fault:
            return fault
        if self._boot_ms() - copy.linked_ms > UNLINKED_MS:
            return status.link_fault or "the primary does not reach it through the overlay"
        low = self._mirrors.facts.low_space if status.data_epoch else ""
        return low and f"it may lack the disk space to run, since {low}"

    def _offered(self, row: VolumeGroup, status: MirrorStatus) -> str:
        """Return the name of the copy if this node can take over now; else ""."""
        takeover, roles = row.takeover, roles_of(row)
        is_current = (status.epoch, status.round) == (roles.epoch, roles.round)
        if takeover is None or not (status.has_refused and is_current) or row.changes:
            return ""
        if takeover.kind is TakeoverKind.PLANNED:
            return takeover.snapshot if takeover.target == self._me and not self._unfit() else ""
        is_fenced = takeover.is_stopped or not row.is_seized
        return _name_of(row, status) if is_fenced and not self._promises.binding_ms(row.id) else ""


def _name_of(row: VolumeGroup, status: MirrorStatus) -> str:
    """Return the name under which a complete copy is offered; "" if the node has none."""
    return snapshot_name(row.revision, status.data_epoch, 0) if status.data_epoch else ""
