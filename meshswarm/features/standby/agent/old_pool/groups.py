"""Do a node's work on the volume groups of release 0.6, and remove them once they are converted.

Such a group runs on with its snapshots, but its standbys get no more writes.

*Invariant:* the old live data is deleted before a task writes to the mirror. So an image is only a
copy while the old live data of the row's epoch exists, whatever happens to the cluster's state.
"""

import logging
from collections.abc import Collection

from attrs import evolve

from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.standby import decide
from meshswarm.features.standby.agent.mirrored.mirrors import Mirrors
from meshswarm.features.standby.agent.old_pool.interface import OldPool
from meshswarm.features.standby.agent.pools.set_up import AHEAD, set_up
from meshswarm.features.standby.agent.promises import Promises
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import CopyState, TakeoverKind, VolumeGroup, order_of
from meshswarm.model.volume_group_messages import CopyStatus
from meshswarm.store.topics.volume_groups import ReportPrimary, ReportStandby

log = logging.getLogger(__name__)

NOT_COPIED = "it gets no writes until `meshswarm cluster upgrade` has converted its volume group"

LAST_COPY = "the standby's last copy before the conversion"
"""The label of an old copy that is retained, because the primary was lost before its first sync."""


class OldPrimaries:
    """The primary's part for the unconverted groups of a node."""

    def __init__(self, me: NodeId, pool: OldPool, mirrors: Mirrors) -> None:
        self._me, self._pool, self._mirrors = me, pool, mirrors
        self.prepared: dict[str, int] = {}
        """The revision of each group whose volumes this process has seen in place."""
        self._takeovers: dict[str, int] = {}
        """The number of each group's last takeover. That of a conversion hides the volumes."""
        self._imageless: set[str] = set()
        """The groups that are known to have no image from a conversion that was given up."""

    def forget(self, group_id: str) -> None:
        """Forget a volume group that this node no longer owns."""
        self.prepared.pop(group_id, None)
        self._takeovers.pop(group_id, None)
        self._imageless.discard(group_id)

    async def work(self, row: VolumeGroup) -> ReportPrimary | None:
        """Do what the row asks of its primary. Return the report, unless the row has it."""
        is_hidden = row.takeover and row.takeover.kind is TakeoverKind.CONVERSION and row.is_ready
        if is_hidden or self._takeovers.get(row.id) != row.takeovers:
            self.prepared.pop(row.id, None)
        if not is_hidden and self.prepared.get(row.id) != row.revision:
            await set_up(self._pool, row)
            self.prepared[row.id], self._takeovers[row.id] = row.revision, row.takeovers
        found = await self._pool.contents(row.id)
        due = [snapshot.name for snapshot in row.kept if not snapshot.is_taken]
        for name in (name for name in due if name not in found.snapshots):
            await self._pool.snapshot(row.id, name)
        await _prune(self._pool, row)
        if row.conversion is not None:
            self._imageless.discard(row.id)
        elif row.id not in self._imageless and found.epoch == row.epoch:
            await self._mirrors.close(row.id, deletes=True)
            self._imageless.add(row.id)
        if row.is_ready and not (row.obstacle or due):
            return None
        kept = tuple(kept.name for kept in row.kept if kept.name in {*found.snapshots, *due})
        return ReportPrimary(id=row.id, node_id=self._me, revision=row.revision, kept=kept)


class OldCopies:
    """The standby's part for the unconverted groups of a node. A person may still take one over."""

    def __init__(self, me: NodeId, pool: OldPool, mirrors: Mirrors, promises: Promises) -> None:
        self._me, self._pool, self._mirrors, self._promises = me, pool, mirrors, promises

    def forget(self, group_id: str) -> None:
        """Forget a volume group of which this node is no longer a standby. Nothing is kept."""

    async def status(self, row: VolumeGroup) -> CopyStatus:
        """Return the last snapshot that this node has got."""
        found = await self._pool.contents(row.id)
        return CopyStatus(snapshot=decide.newest_copy(row, found.snapshots))

    async def work(self, row: VolumeGroup) -> ReportStandby | None:
        """Return the report on the copy, unless the row says it already."""
        known = row.standby(self._me)
        assert known is not None, "only a standby has a copy"
        snapshot = decide.newest_copy(row, await self._retire(row))
        await _prune(self._pool, row)
        state = CopyState.BEHIND if snapshot else CopyState.COPYING
        report = ReportStandby(
            id=row.id, node_id=self._me, revision=row.revision, state=state, obstacle=NOT_COPIED
        )
        if row.takeover and snapshot and known.offer is None and self._is_fenced(row):
            return evolve(report, takeover=row.takeover.number, snapshot=snapshot)
        return None if known.state is state and known.obstacle else report

    def _is_fenced(self, row: VolumeGroup) -> bool:
        """Return whether the primary is lost, and can have no lease from this node."""
        is_stopped = not row.is_seized or (row.takeover is not None and row.takeover.is_stopped)
        return row.is_lost and is_stopped and not self._promises.binding_ms(row.id)

    async def drop(self, row: VolumeGroup) -> None:
        """Remove this node's copy. Writes and snapshots that no other node has are retained."""
        have = await self._retire(row)
        if row.started_epoch < row.epoch and any(kept.name in have for kept in row.kept):
            raise Unavailable("the new primary has yet to report which snapshots it has")
        await _remove(self._pool, row, have)

    async def _retire(self, row: VolumeGroup) -> frozenset[str]:
        """End the live data of a time when this node was the primary. Return the snapshots."""
        found = await self._pool.contents(row.id)
        if decide.is_ahead(row, found.epoch, found.snapshots):
            raise Conflict(AHEAD)
        if found.epoch is not None:
            await self._mirrors.close(row.id, deletes=True)
            await self._pool.retire(row.id, keeps=found.epoch != row.spare_epoch)
        elif decide.unmeasured(row, self._me):  # the pool may have lost the data
            for name in row.names:
                await self._pool.hide(row.id, name)
        return found.snapshots


async def leave_old_pool(me: NodeId, pool: OldPool, mirrors: Mirrors, row: VolumeGroup) -> None:
    """Remove a converted group's data from the old pool. A standby waits for a copy in sync."""
    assert row.mirror is not None, "only a converted group leaves its pool"
    is_first = row.primary == me and not row.is_ready and row.epoch == row.mirror.converted_epoch
    try:
        found = await pool.contents(row.id)
        if found.epoch is not None:
            has_image = (await mirrors.look(row.id)).mirror.data_epoch >= found.epoch
            is_converted = has_image and found.epoch == row.mirror.converted_epoch
            await pool.retire(row.id, keeps=not is_converted and found.epoch != row.spare_epoch)
        elif not found.snapshots:
            return
        is_abandoned = row.is_ended and row.spare_epoch != row.epoch
        if (row.is_lost or is_abandoned) and not row.synchronous and found.epoch is None:
            await pool.retain(row.id, max(found.snapshots, key=order_of), LAST_COPY)
        if found.epoch is not None or not _is_last_resort(me, mirrors, row):
            await _remove(pool, row, found.snapshots)
    except MeshswarmError as error:
        if is_first:
            raise
        log.warning("%s stays in the old volume pool: %s", row.title, error.message)


def _is_last_resort(me: NodeId, mirrors: Mirrors, row: VolumeGroup) -> bool:
    """Return whether this standby's old copy is the only one, and leaves space for the new one."""
    report = mirrors.report(row.id)
    is_in_the_way = mirrors.facts.low_space or (report is not None and report.mirror.fault)
    return row.standby(me) is not None and not row.synchronous and not is_in_the_way


async def _prune(pool: OldPool, row: VolumeGroup) -> None:
    if unused := decide.superfluous(row, (await pool.contents(row.id)).snapshots):
        await _remove(pool, row, unused)


async def _remove(pool: OldPool, row: VolumeGroup, snapshots: Collection[str]) -> None:
    """Delete these snapshots. Kept ones that nobody has given up become retained data."""
    for name, label in decide.to_retain(row, snapshots).items():
        await pool.retain(row.id, name, label)
    await pool.delete(row.id, snapshots)
