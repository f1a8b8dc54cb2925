"""Do the primary's work on a streamed group: watch its server, and follow `synchrony`'s steps."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from attrs import Factory, define, evolve

from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.features.standby import synchrony
from meshswarm.features.standby.agent.pools.set_up import set_up
from meshswarm.features.standby.agent.streams.servers import Primary, Servers, copy_name
from meshswarm.features.standby.synchrony import Name, Settle, Sight, Waiting, link_name
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.postgres import HELP, Ask
from meshswarm.model.volume_group import TakeoverKind, VolumeGroup
from meshswarm.store.topics.volume_groups import (
    GroupReport,
    ReportPrimary,
    ReportServer,
    ReportSync,
)

log = logging.getLogger(__name__)

LOOK_S, HURRY_S = 0.5, 0.1
"""The time between two looks at a server: usually, and while clients or a step wait."""

STALL_MS = 4_000
"""How long commits wait for a standby that makes no progress."""

START_MS = 6_000
"""How much longer a standby may take to find a server that has just started."""

CUT_OFF_MS = 60_000
"""How long commits wait if the fault is probably this host's. The standby takes over meanwhile."""

BLIND_MS = 15_000
"""How long queries of a server's state may fail before the primary reports an obstacle."""

REMARKS_MS = 600_000
"""The time between two searches for data that no copy protects."""


@define
class _Watch:
    """The primary's knowledge of one server. Times are those of the boot clock."""

    seen_ms: int
    """When the server's state was last known."""
    sight: Sight | None = None
    advanced_ms: dict[str, int] = Factory(dict)
    asked_ms: dict[str, int] = Factory(dict)
    """When each standby last seemed to follow. Used while the server cannot be queried."""
    flushed: dict[str, int] = Factory(dict)
    settled: tuple[Waiting, int] | None = None
    settling: asyncio.Task[None] | None = None
    remarks: tuple[str, ...] | None = None
    remark_at_ms: int = 0
    obstacle: str = ""


class StreamPrimaries:
    """The primary's part for all streamed groups of a node. `rows` returns the saved rows."""

    def __init__(
        self,
        me: NodeId,
        servers: Servers,
        rows: Callable[[], Mapping[str, VolumeGroup]],
        boot_ms: Callable[[], int],
        propose: Callable[[GroupReport], Awaitable[None]],
    ) -> None:
        self._me, self._servers, self._rows = me, servers, rows
        self._boot_ms, self._propose = boot_ms, propose
        self.prepared: dict[str, int] = {}
        """The revision of each group whose volumes this process has seen in place."""
        self.is_cut_off: Callable[[], Awaitable[bool]] | None = None
        """Returns whether several other nodes are up, and this host reaches none of them."""
        self._watches: dict[str, _Watch] = {}

    def forget(self, group_id: str) -> None:
        """Forget a volume group that this node no longer owns."""
        self.prepared.pop(group_id, None)

    async def work(self, row: VolumeGroup) -> ReportPrimary | None:
        """Do what the row asks of its primary. Return the report, unless the row has it."""
        if self.prepared.get(row.id) != row.revision:
            await set_up(self._servers, row)
            self.prepared[row.id] = row.revision
        taken = tuple(snapshot.name for snapshot in row.kept if snapshot.is_taken)
        report = ReportPrimary(id=row.id, node_id=self._me, revision=row.revision, kept=taken)
        if not row.is_ready:
            return report
        if (move := row.takeover) is not None:
            if move.kind is not TakeoverKind.PLANNED or move.snapshot or not move.is_stopped:
                return None
            await self._servers.check_unused(row.volumes)
            return evolve(report, takeover=move.number, snapshot=copy_name(row))
        for name in (snapshot.name for snapshot in row.kept if not snapshot.is_taken):
            mark = await self._servers.primary(row.id).mark(name)
            return evolve(report, kept=(*taken, name), positions={name: mark.position})
        await self._servers.tidy(row)
        if (watch := self._watches.get(row.id)) is not None and watch.obstacle:
            raise Conflict(watch.obstacle, hint=HELP)
        return report if row.obstacle else None

    async def keep_watching(self, group_id: str) -> None:
        """Watch the server of one revision of a volume group, until cancelled."""
        watch = self._watches[group_id] = _Watch(self._boot_ms())
        try:
            async with asyncio.TaskGroup() as group:
                while (row := self._rows().get(group_id)) is not None and row.primary == self._me:
                    is_urgent = bool(row.stream.held_ms)
                    try:
                        if self.prepared.get(group_id) == row.revision:
                            is_urgent |= await self._round(row, watch, group)
                    except MeshswarmError as error:
                        watch.obstacle = error.message
                    await asyncio.sleep(HURRY_S if is_urgent else LOOK_S)
        finally:
            del self._watches[group_id]

    async def _round(self, row: VolumeGroup, watch: _Watch, group: asyncio.TaskGroup) -> bool:
        """Look at the server, and take the next step. Return whether another step follows soon."""
        primary = self._servers.primary(row.id)
        waiting = await primary.waiting()
        stalled = await self._look(row, watch, waiting)
        settled = watch.settled[1] if watch.settled and watch.settled[0] == waiting else None
        match step := synchrony.next_step(row, waiting, watch.sight, stalled, settled):
            case Waiting():
                log.info("group=%s commits wait for standbys=%d", row.id, len(step.names))
                await primary.wait_for(step)
            case Name(sync):
                report = ReportSync(id=row.id, node_id=self._me, round=row.stream.round, sync=sync)
                await self._propose(report)
            case Settle() if watch.settling is None or watch.settling.done():
                watch.settling = group.create_task(_settle(primary, watch, waiting), name="settle")
        if watch.sight is not None and row.takeover is None:
            await primary.keep_wal(_lag_bytes(row, watch, watch.sight))
            await self._report_server(row, watch, group)
        return step is not None

    async def _look(self, row: VolumeGroup, watch: _Watch, waiting: Waiting) -> list[str]:
        """Renew what is known of the server. Return the standbys that make no progress."""
        names = sorted(
            {*waiting.names, *(link_name(row, standby.node_id) for standby in row.standbys)}
        )
        before, watch.sight = watch.sight, None
        primary = self._servers.primary(row.id)
        try:
            sight = watch.sight = await primary.look(row)
        except MeshswarmError as error:
            if watch.seen_ms > (since_ms := self._boot_ms() - BLIND_MS):
                return []
            watch.obstacle = error.message
            return [name for name in names if watch.asked_ms.get(name, since_ms) <= since_ms]
        now_ms = watch.seen_ms = self._boot_ms()
        watch.obstacle = sight.unsafe if sight else ""
        if sight is None:
            watch.advanced_ms.clear()
            watch.remark_at_ms = 0  # the next server may have another image
            return names if waiting.names and await primary.is_bypassed() else []
        watch.advanced_ms = {name: watch.advanced_ms.get(name, now_ms + START_MS) for name in names}
        watch.advanced_ms |= dict.fromkeys(synchrony.advancing(before, sight), now_ms)
        watch.flushed |= {name: sight.links[name].flushed for name in names if name in sight.links}
        stalled = [name for name in names if now_ms - watch.advanced_ms[name] >= STALL_MS]
        sync = link_name(row, row.stream.sync) if row.stream.sync else ""
        is_new = sync in stalled and now_ms - watch.advanced_ms[sync] < CUT_OFF_MS
        if is_new and self.is_cut_off is not None and await self.is_cut_off():
            stalled.remove(sync)
        return stalled

    async def _report_server(
        self, row: VolumeGroup, watch: _Watch, group: asyncio.TaskGroup
    ) -> None:
        if self._boot_ms() >= watch.remark_at_ms and not row.stream.held_ms:
            watch.remark_at_ms = self._boot_ms() + REMARKS_MS
            group.create_task(_remark(self._servers.primary(row.id), watch), name="remarks")
        remarks = row.stream.remarks if watch.remarks is None else watch.remarks
        if row.stream.held_ms or remarks != row.stream.remarks:
            await self._propose(
                ReportServer(id=row.id, node_id=self._me, revision=row.revision, remarks=remarks)
            )

    async def answer(self, request: Request) -> Reply:
        """Tell a standby how to follow the server."""
        ask: Ask = codec.structure(request.body, Ask, lenient=True)
        row, watch = self._rows().get(ask.group_id), self._watches.get(ask.group_id)
        if row is None or watch is None or row.standby(ask.node_id) is None or not row.is_ready:
            return Reply()
        if not ask.revision == row.revision == self.prepared.get(row.id):
            return Reply()
        primary, name = self._servers.primary(row.id), link_name(row, ask.node_id)
        if (source := await primary.source(row)) is None:
            return Reply()
        if ask.is_well and source.task is not None:
            watch.asked_ms[name] = self._boot_ms()
        # A link that the last look has seen may be about to join.
        is_linked = watch.sight is not None and name in watch.sight.links
        source = evolve(
            source,
            files=None if ask.files == source.server.files else source.files,
            is_linked=is_linked,
            is_counted=is_linked or name in (await primary.waiting()).names,
        )
        return Reply(None, (codec.encode(source),))


def _lag_bytes(row: VolumeGroup, watch: _Watch, sight: Sight) -> int | None:
    """Return how far the slowest standby or the archive lags; None if that is not known."""
    positions = [watch.flushed.get(link_name(row, standby.node_id)) for standby in row.standbys]
    positions += [row.stream.archive.position] if row.stream.archive.line else []
    if None in positions:
        return None
    return sight.position - min(filter(None, positions), default=sight.position)


async def _settle(primary: Primary, watch: _Watch, waiting: Waiting) -> None:
    try:
        watch.settled = waiting, await primary.settle()
    except MeshswarmError as error:
        log.warning("a standby cannot become synchronous yet: %s", error.message)
        await asyncio.sleep(10 * LOOK_S)


async def _remark(primary: Primary, watch: _Watch) -> None:
    try:
        watch.remarks = await primary.remarks()
    except MeshswarmError as error:  # the former remarks stay
        log.warning("cannot search the database for unprotected data: %s", error.message)
