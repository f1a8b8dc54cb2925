"""Do the primary's work on a mirrored group: mount its image, and link the mirror to the log.

Setting up can wait for a standby that only the log can withdraw. So `keep_steering` runs beside
`work`, and never waits for a standby.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping

from attrs import Factory, define, evolve

from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.standby import decide
from meshswarm.features.standby.agent.mirror.messages import GroupReport, VolumeState
from meshswarm.features.standby.agent.mirrored.mirrors import Mirrors, retain_stranded, roles_of
from meshswarm.features.standby.agent.pools.set_up import AHEAD, data_gone, place_volumes
from meshswarm.features.standby.mirror.interface import MirrorStatus
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import (
    RETAINED_PREFIX,
    Takeover,
    TakeoverKind,
    VolumeGroup,
    snapshot_name,
)
from meshswarm.model.volume_group_messages import RetainedData
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.store.lookups.mirrors import refuses_epoch
from meshswarm.store.topics.volume_groups import ReportMirror, ReportPrimary

log = logging.getLogger(__name__)

AGAIN_S, HURRY_S = 5.0, 0.25
"""The longest time between two steps: usually, and while the mirror waits for the log."""

REPORT_S = 1.0
"""The time after which a report is repeated. Its manager may have been lost with the standby."""

CUT_OFF_MS = 120_000
"""How long writes wait if the fault is probably this host's. The standby takes over meanwhile."""

FAILED_MS = 60_000
"""How long a primary whose disk has failed waits for a takeover, before it tries the disk again."""


@define
class _Tenure:
    """This process's knowledge of one mirrored group. Times are those of the boot clock."""

    epoch: int = 0
    """The epoch whose image is in place, so that the mirror may be told of it; 0 for none."""
    has_stale_tasks: bool = False
    """Whether tasks still run on a mount that has failed."""
    taken: dict[str, int] = Factory(dict)
    """The ids of the snapshots that the row does not have yet, by their names."""
    pruned: tuple[object, ...] | None = None
    """The row's snapshots when all others were last deleted."""
    overdue_ms: int | None = None
    """Since when the mirror has asked for a withdrawal."""
    failed_ms: int | None = None
    """When this process first saw that the disk has ended the mirror's work."""
    news: asyncio.Event = Factory(asyncio.Event)
    turn: asyncio.Lock = Factory(asyncio.Lock)
    """Is held while `epoch` changes."""


class MirrorPrimaries:
    """The primary's part for all mirrored groups of a node. `rows` returns the saved rows."""

    def __init__(
        self,
        me: NodeId,
        mirrors: Mirrors,
        rows: Callable[[], Mapping[str, VolumeGroup]],
        boot_ms: Callable[[], int],
        propose: Callable[[ReportMirror], Awaitable[None]],
    ) -> None:
        self._me, self._mirrors, self._rows = me, mirrors, rows
        self._boot_ms, self._propose = boot_ms, propose
        self.prepared: dict[str, int] = {}
        """The revision of each group whose volumes this process has seen in place."""
        self.is_cut_off: Callable[[], Awaitable[bool]] | None = None
        """Returns whether several other nodes are up, and this host reaches none of them."""
        self._tenures: defaultdict[str, _Tenure] = defaultdict(_Tenure)

    def forget(self, group_id: str) -> None:
        """Forget a volume group that this node no longer owns."""
        self.prepared.pop(group_id, None)
        if group_id not in self._rows():
            self._tenures.pop(group_id, None)
        elif tenure := self._tenures.get(group_id):
            tenure.has_stale_tasks = False

    def nudge(self, group_id: str) -> None:
        """Note that the group's row or its mirror's report has changed."""
        report = self._mirrors.report(group_id)
        if report is None or report.volume is not VolumeState.MOUNTED:
            self.prepared.pop(group_id, None)
        if tenure := self._tenures.get(group_id):
            tenure.news.set()

    def has_stale_tasks(self, group_id: str) -> bool:
        """Return whether the group's tasks must end, because their mount has failed."""
        return group_id in self._tenures and self._tenures[group_id].has_stale_tasks

    # --- the row's work ---------------------------------------------------------------------------

    async def work(self, row: VolumeGroup) -> ReportPrimary | None:
        """Do what the row asks of its primary. Return the report, unless the row has it."""
        tenure, move = self._tenures[row.id], row.takeover
        report = ReportPrimary(id=row.id, node_id=self._me, revision=row.revision)
        if refuses_epoch(row):  # no write would be answered
            return None
        # Volumes that never got into a group must be able to leave it, even if no pool can be made.
        if not (row.names or row.started_epoch):
            await place_volumes(self._mirrors, row)
            return report
        is_leaving = move and move.kind is TakeoverKind.PLANNED and move.is_stopped and row.is_ready
        if is_leaving:
            await self._begin(row, tenure)
        elif self.prepared.get(row.id) != row.revision:
            await self._set_up(row, tenure)
        if due := await self._take_snapshots(row, tenure):
            report = evolve(report, positions=due)
        elif move and is_leaving and await self._hand_over(row, move):
            last = snapshot_name(row.revision, row.epoch, 0)
            report = evolve(report, takeover=move.number, snapshot=last)
        elif row.is_ready and not row.obstacle:
            await self._prune(row, tenure)
            return None
        present = await self._mirrors.snapshots(row.id)
        kept = (snapshot.name for snapshot in row.kept if snapshot.position in present)
        return evolve(report, kept=(*kept, *due))

    async def _set_up(self, row: VolumeGroup, tenure: _Tenure) -> None:
        mirrors = self._mirrors
        if (await self._begin(row, tenure)).volume is not VolumeState.MOUNTED:
            try:  # the engine would give new containers the mount that the old ones have
                await mirrors.check_unused([name for name in row.names if name not in row.changes])
            except Unavailable as error:
                tenure.has_stale_tasks = True
                raise Unavailable(f"it must be mounted again, but {error.message}") from error
        tenure.has_stale_tasks = False
        await mirrors.mount(row.id)
        await place_volumes(mirrors, row)
        self.prepared[row.id] = row.revision
        self.nudge(row.id)  # the mount may have failed meanwhile

    async def _begin(self, row: VolumeGroup, tenure: _Tenure) -> GroupReport:
        """Let the mirror serve the row's epoch. Data that tasks have used is never made anew."""
        mirrors, last, way_back = self._mirrors, row.last_switch, None
        async with tenure.turn:
            status = (await mirrors.look(row.id)).mirror
            if status.data_epoch > row.epoch:
                raise Conflict(AHEAD)
            if self._must_try_disk(row, tenure, status):
                await mirrors.unmount(row.id)
                await mirrors.close(row.id)
            if status.data_epoch < row.epoch:
                await mirrors.unmount(row.id)
                if not row.started_epoch:
                    await mirrors.create(row.id)
                elif row.started_epoch == row.epoch:
                    raise data_gone(row)
                elif last and last.kind is TakeoverKind.RESTORE:
                    way_back = await self._revert(row, status, retains=last.source == self._me)
                elif not status.data_epoch:
                    raise data_gone(row)
            report = await mirrors.tell(row.id, roles_of(row))
            tenure.epoch = row.epoch
        tenure.news.set()
        if way_back and report.mirror.data_epoch == row.epoch:
            await mirrors.discard_retained(way_back)
        return report

    def _must_try_disk(self, row: VolumeGroup, tenure: _Tenure, status: MirrorStatus) -> bool:
        """Return whether the disk has failed, and no standby can take over or has done so in time.

        A failed mirror withdraws no standby, so a synchronous one may well be down.
        """
        if not status.has_failed:
            tenure.failed_ms = None
            return False
        if tenure.failed_ms is None:
            tenure.failed_ms = self._boot_ms()
        return not row.synchronous or self._boot_ms() - tenure.failed_ms >= FAILED_MS

    async def _revert(
        self, row: VolumeGroup, status: MirrorStatus, *, retains: bool
    ) -> RetainedData | None:
        """Put the epoch's base in place of the image. Return the base if it is retained data."""
        mirrors, source = self._mirrors, None
        if row.base.startswith(RETAINED_PREFIX):
            source = await mirrors.retained(row.id, int(row.base.removeprefix(RETAINED_PREFIX)))
        present = await mirrors.snapshots(row.id)
        ids = (x.position for x in row.kept if x.name == row.base and x.position in present)
        if not (base := source or next(ids, None)):
            raise data_gone(row)
        if retains and status.data_epoch:
            await mirrors.retain_image(row.id, status.data_epoch)
        await mirrors.revert(row.id, base)
        return source

    async def _take_snapshots(self, row: VolumeGroup, tenure: _Tenure) -> dict[str, int]:
        """Return the ids of the snapshots that the row waits for."""
        due = [snapshot.name for snapshot in row.kept if not snapshot.is_taken]
        tenure.taken = {name: tenure.taken[name] for name in due if name in tenure.taken}
        for name in (name for name in due if name not in tenure.taken):
            tenure.pruned, tenure.taken[name] = None, await self._mirrors.snapshot(row.id)
        return dict(tenure.taken)

    async def _prune(self, row: VolumeGroup, tenure: _Tenure) -> None:
        """Delete the snapshots that the row lacks. It must wait for none."""
        if tenure.pruned == (wanted := (row.epoch, row.kept)):
            return
        present = await self._mirrors.snapshots(row.id)
        unused = sorted({*present} - {snapshot.position for snapshot in row.kept})
        await retain_stranded(self._mirrors, row, unused)
        for snapshot in unused:
            await self._mirrors.delete_snapshot(row.id, snapshot)
        tenure.pruned = wanted

    async def _hand_over(self, row: VolumeGroup, move: Takeover) -> bool:
        """Unmount the image, and return whether the move's target has all of it."""
        mirrors = self._mirrors
        self.prepared.pop(row.id, None)
        await mirrors.check_unused(row.volumes)
        await mirrors.sync(row.id)
        await mirrors.unmount(row.id)
        copies = (await mirrors.look(row.id)).mirror.copies
        targets = (node_id for node_id in row.synchronous if node_id == move.target)
        return any(node_id in copies and copies[node_id].is_in_sync for node_id in targets)

    # --- the log and the mirror -------------------------------------------------------------------

    async def keep_steering(self, group_id: str) -> None:
        """Give the mirror each word of the log, and the log each report of the mirror."""
        tenure = self._tenures[group_id]
        while (row := self._rows().get(group_id)) is not None:
            tenure.news.clear()
            try:
                is_urgent = await self._steer(row, tenure)
            except MeshswarmError as error:  # `work` meets the same fault, and reports it
                log.info("group=%s cannot reach its mirror: %s", group_id, error.message)
                is_urgent = True
            await wait_at_most(HURRY_S if is_urgent else AGAIN_S, tenure.news.wait())

    async def _steer(self, row: VolumeGroup, tenure: _Tenure) -> bool:
        """Take the next step, and return whether the mirror waits for the log."""
        async with tenure.turn:
            if tenure.epoch and (tenure.epoch < row.epoch or self._me in row.dropped):
                await self._mirrors.unmount(row.id)  # ends the waits of tasks, and of `work`
                tenure.epoch = 0
            if tenure.epoch != row.epoch:
                return False
            status = (await self._mirrors.tell(row.id, roles := roles_of(row))).mirror
        if not any(copy.should_withdraw for copy in status.copies.values()):
            tenure.overdue_ms = None
        if (named := decide.next_synchronous(roles, status)) is None:
            return False
        if named >= roles.synchronous or not await self._is_at_fault(tenure):
            report = ReportMirror(id=row.id, node_id=self._me, round=roles.round, synchronous=())
            report = evolve(report, synchronous=tuple(sorted(named)))
            await wait_at_most(REPORT_S, self._propose(report))
        return True

    async def _is_at_fault(self, tenure: _Tenure) -> bool:
        """Return whether this host is probably cut off. A withdrawal would prevent the takeover."""
        if tenure.overdue_ms is None:
            tenure.overdue_ms = self._boot_ms()
        is_new = self._boot_ms() - tenure.overdue_ms < CUT_OFF_MS
        return is_new and self.is_cut_off is not None and await self.is_cut_off()
