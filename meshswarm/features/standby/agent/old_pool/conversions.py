"""Do the primary's work in a conversion: fill an image with the snapshots and the live data.

The image gets each kept snapshot in turn, so their clones share all blocks that are equal. The
live data follows in passes while the tasks run, and in a last pass once they have stopped.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from attrs import Factory, define, evolve

from meshswarm.control.standby.conversions import LAST_DIFFERENCE_MS
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.features.standby.agent.mirrored.mirrors import Mirrors
from meshswarm.features.standby.agent.old_pool.interface import Filler, OldPool
from meshswarm.features.standby.agent.pools.set_up import data_gone
from meshswarm.features.standby.mirror.interface import Roles
from meshswarm.formats.wording import span
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import Conversion, TakeoverKind, VolumeGroup
from meshswarm.store.topics.volume_groups import ReportConversion

log = logging.getLogger(__name__)

LOOK_S = 0.2
"""The time between two looks at the row."""

AGAIN_S = 2.0
"""The pause after a failure, and before a report is repeated."""

MOST_FAILURES = 3
"""After this many failures, the conversion is given up."""

QUICK_MS, MOST_PASSES = 3_000, 5
"""The tasks may stop once a pass has been this short, or after this many passes."""

STALE_MS = 60_000
"""How old the last pass may get while the tasks cannot stop, as during a job."""


@define
class _Progress:
    """This process's knowledge of one conversion. Times are those of the boot clock."""

    began_ms: int
    positions: dict[str, int] = Factory(dict)
    passes: int = 0
    """How many passes over the live data have followed the last snapshot or failure. A quick one
    counts as enough."""
    passed_ms: int = 0
    takeover: int = 0
    """The takeover in which the last pass has ended."""
    failures: list[str] = Factory(list)


class Conversions:
    """The conversions of a node's volume groups. `rows` returns the saved rows."""

    def __init__(
        self,
        me: NodeId,
        pool: OldPool,
        filler: Filler,
        mirrors: Mirrors,
        rows: Callable[[], Mapping[str, VolumeGroup]],
        boot_ms: Callable[[], int],
        propose: Callable[[ReportConversion], Awaitable[None]],
    ) -> None:
        self._me, self._pool, self._filler, self._mirrors = me, pool, filler, mirrors
        self._rows, self._boot_ms, self._propose = rows, boot_ms, propose

    async def convert(self, group_id: str) -> None:
        """Work on the row's conversion, until it is cancelled because the row has another."""
        progress: _Progress | None = None
        try:
            while (row := self._rows().get(group_id)) and row.conversion:
                progress = progress or _Progress(row.conversion.began_ms)
                if progress.began_ms != row.conversion.began_ms:
                    return
                await self._step(row, row.conversion, progress)
        finally:
            await self._filler.forget(group_id)

    async def _step(self, row: VolumeGroup, conversion: Conversion, progress: _Progress) -> None:
        has_worked = False
        if len(progress.failures) < MOST_FAILURES:
            try:
                has_worked = row.is_ready and await self._work(row, conversion, progress)
            except MeshswarmError as error:
                log.warning("cannot convert %s: %s", row.title, error)
                progress.failures.append(error.sentence)
                progress.passes = 0
                await asyncio.sleep(AGAIN_S)
        if report := self._report(row, conversion, progress):
            await self._propose(report)
        if not has_worked:
            await asyncio.sleep(LOOK_S)

    async def _work(self, row: VolumeGroup, conversion: Conversion, progress: _Progress) -> bool:
        """Copy one state of the data into the image. Return False if none is due."""
        progress.positions |= conversion.positions
        due = [x.name for x in row.kept if x.is_taken and x.name not in progress.positions]
        if due:
            progress.passes = 0
        if (takeover := row.takeover) is not None:
            is_due = takeover.kind is TakeoverKind.CONVERSION and takeover.is_stopped
            # A long pass would keep the tasks stopped, so the report lets them run meanwhile.
            if not is_due or progress.takeover == takeover.number or not progress.passes:
                return False
            for name in sorted(row.volumes):  # no container can reach the old data any more
                await self._pool.hide(row.id, name)
            await self._open(row, progress)
            await self._filler.fill(row.id, None, is_quick=True)
            progress.takeover = takeover.number
        elif due:
            await self._open(row, progress)
            await self._filler.fill(row.id, due[0])
            progress.positions[due[0]] = await self._mirrors.snapshot(row.id)
        elif not _is_copied(progress) or self._boot_ms() > progress.passed_ms + STALE_MS:
            await self._open(row, progress)
            began_ms = self._boot_ms()
            await self._filler.fill(row.id, None, is_quick=progress.passes > 0)
            progress.passed_ms = self._boot_ms()
            took_ms = progress.passed_ms - began_ms
            progress.passes += MOST_PASSES if took_ms < QUICK_MS else 1
            if _is_copied(progress) and took_ms > LAST_DIFFERENCE_MS // 2:
                hint = "convert it while the app writes less, or is stopped"
                raise Conflict(f"its tasks would have to stop for {span(took_ms)}", hint=hint)
        else:
            return False
        return True

    async def _open(self, row: VolumeGroup, progress: _Progress) -> None:
        """Let the mirror serve the image, which has no standby and no task yet."""
        if (await self._pool.contents(row.id)).epoch != row.epoch:
            raise data_gone(row)
        await self._mirrors.create(row.id)
        await self._mirrors.tell(row.id, alone(self._me, row.epoch))
        if not {*progress.positions.values()} <= {*await self._mirrors.snapshots(row.id)}:
            raise Conflict("the new volume pool has lost a snapshot that was copied into it")

    def _report(
        self, row: VolumeGroup, conversion: Conversion, progress: _Progress
    ) -> ReportConversion | None:
        """Return the report, unless the row has it."""
        names = {snapshot.name for snapshot in row.kept}
        report = ReportConversion(
            id=row.id,
            node_id=self._me,
            began_ms=conversion.began_ms,
            positions={name: id_ for name, id_ in progress.positions.items() if name in names},
            is_copied=_is_copied(progress),
        )
        if len(progress.failures) >= MOST_FAILURES:
            return evolve(report, failure=progress.failures[-1])
        if row.takeover is not None and row.takeover.number == progress.takeover:
            return evolve(report, takeover=progress.takeover, is_copied=True)
        is_known = report.positions.keys() <= conversion.positions.keys()
        return None if is_known and report.is_copied == conversion.is_copied else report


def alone(me: NodeId, epoch: int) -> Roles:
    """Return the word with which a mirror serves an image that is being filled."""
    return Roles(epoch=epoch, round=0, primary=me)


def _is_copied(progress: _Progress) -> bool:
    return progress.passes >= MOST_PASSES
