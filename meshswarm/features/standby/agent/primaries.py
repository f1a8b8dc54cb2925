"""Do the primary's work: set up the live data of a group, and give its standbys snapshots."""

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Mapping

from meshswarm.errors import Conflict, Denied, MeshswarmError, Unavailable
from meshswarm.features.standby import decide
from meshswarm.features.standby.agent.pool import Contents, LivePool, Pool, Volumes
from meshswarm.formats import codec
from meshswarm.formats.text_codes import DATA_GONE
from meshswarm.ids import NodeId
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.standby import (
    RETAINED_PREFIX,
    Change,
    TakeoverKind,
    VolumeGroup,
    order_of,
    snapshot_name,
)
from meshswarm.model.standby_messages import Holding, Listing, Poll, SendOrder
from meshswarm.store.topics.standby import ReportPrimary

log = logging.getLogger(__name__)

AHEAD = (
    "this node has newer data than the cluster's state, which was recovered from an earlier time; "
    "it leaves that data alone (see `meshswarm help standby`)"
)


class Primaries:
    """The primary's part for all volume groups of a node. `rows` returns the saved rows."""

    def __init__(
        self,
        me: NodeId,
        pool: Pool,
        rows: Callable[[], Mapping[str, VolumeGroup]],
        wall_ms: Callable[[], int],
    ) -> None:
        self._me, self._pool, self._rows, self._wall_ms = me, pool, rows, wall_ms
        self.prepared: dict[str, int] = {}
        """The revision of each group whose volumes this process has seen in place."""
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._parents: defaultdict[str, dict[NodeId, frozenset[str]]] = defaultdict(dict)
        """For each volume group, the snapshots that each standby has or is about to fetch."""
        self._sending: Counter[tuple[str, str | None]] = Counter()
        self._last: dict[str, tuple[int, str]] = {}
        """The last snapshot of each group's planned takeover, after the takeover's number."""
        self._refusals: dict[str, Conflict] = {}
        """Why the last poll of each volume group got no snapshot."""

    def forget(self, group_id: str) -> None:
        """Forget a volume group that this node no longer owns."""
        for known in (self.prepared, self._locks, self._parents, self._last, self._refusals):
            known.pop(group_id, None)

    async def work(self, row: VolumeGroup) -> ReportPrimary | None:
        """Do what the row asks of its primary. Return the report, unless the row has it."""
        async with self._locks[row.id]:
            if self.prepared.get(row.id) != row.revision:
                await set_up(self._pool, row)
                self.prepared[row.id] = row.revision
            have = (await self._pool.contents(row.id)).snapshots
            due = [snapshot.name for snapshot in row.kept if not snapshot.is_taken]
            for name in (name for name in due if name not in have):
                await self._pool.snapshot(row.id, name)
            number, last = await self._last_snapshot(row)
            await self._prune(row)
        if row.is_ready and row.standbys and not (due or last) and row.id in self._refusals:
            raise self._refusals[row.id].with_traceback(None)
        if row.is_ready and not (row.obstacle or due or last):
            return None
        kept = tuple(
            snapshot.name for snapshot in row.kept if snapshot.name in have or snapshot.name in due
        )
        return ReportPrimary(
            id=row.id,
            node_id=self._me,
            revision=row.revision,
            kept=kept,
            takeover=number,
            snapshot=last,
        )

    async def _last_snapshot(self, row: VolumeGroup) -> tuple[int, str]:
        """Return the takeover and its last snapshot, if the cluster waits for one."""
        takeover = row.takeover
        if takeover is None or takeover.kind is not TakeoverKind.PLANNED:
            return 0, ""
        if takeover.snapshot or not takeover.is_stopped:
            return 0, ""
        if self._last.get(row.id, (0, ""))[0] != takeover.number:
            await self._pool.check_unused(row.volumes)
            self._last[row.id] = takeover.number, await self._take(row)
        return self._last[row.id]

    async def _take(self, row: VolumeGroup) -> str:
        have = (await self._pool.contents(row.id)).snapshots
        number = 1 + max((order_of(snapshot)[1] for snapshot in have), default=0)
        name = snapshot_name(row.revision, number, self._wall_ms())
        await self._pool.snapshot(row.id, name)
        return name

    async def _prune(self, row: VolumeGroup) -> None:
        """Delete the snapshots that no standby needs. A pool that is low on space keeps none for
        them, so that a stuck standby cannot fill it."""
        have, parents = (await self._pool.contents(row.id)).snapshots, self._parents[row.id]
        self._parents[row.id] = {
            standby.node_id: parents.get(standby.node_id, have) for standby in row.standbys
        }
        needed = {name for name in have if self._sending[row.id, name]}
        needed.add(self._last.get(row.id, (0, ""))[1] if row.takeover else "")
        if not self._pool.facts.low_space:
            needed = needed.union(*self._parents[row.id].values())
        if unused := decide.superfluous(row, have, needed):
            await remove_snapshots(self._pool, row, unused)

    # --- the calls of standbys --------------------------------------------------------------------

    def _served(self, group_id: str, node_id: NodeId) -> VolumeGroup | None:
        """Return the row if this node is the ready primary, and the other node its standby."""
        row = self._rows().get(group_id)
        if row is None or row.primary != self._me or row.standby(node_id) is None:
            return None
        # A copy of a revision exists only once the log knows that its changes are done.
        return row if row.is_ready and self.prepared.get(group_id) == row.revision else None

    async def answer_poll(self, request: Request) -> Reply:
        """Snapshot the volume groups that have changed, and list the snapshots of each."""
        poll: Poll = codec.structure(request.body, Poll, lenient=True)
        newest: dict[str, str] = {}
        for group_id, holding in poll.groups.items():
            row = self._served(group_id, poll.node_id)
            if row is not None and row.revision == holding.revision:
                have = (await self._pool.contents(group_id)).snapshots
                own = (snapshot for snapshot in have if order_of(snapshot)[0] == row.revision)
                newest[group_id] = max(own, key=order_of, default="")
        changed = await self._pool.changed(
            {key: snapshot for key, snapshot in newest.items() if snapshot}
        )
        listings: dict[str, Listing] = {}
        for group_id, name in newest.items():
            current = "" if group_id in changed else name
            try:
                listings[group_id] = await self._list(
                    group_id, poll.node_id, poll.groups[group_id], current
                )
                self._refusals.pop(group_id, None)
            except Conflict as error:  # `work` reports it
                self._refusals[group_id] = error
            except MeshswarmError as error:  # the standby falls behind, which is an alert
                log.warning("group=%s cannot take a snapshot: %s", group_id, error.message)
        return Reply(codec.unstructure(listings, dict[str, Listing]))

    async def _list(
        self, group_id: str, node_id: NodeId, holding: Holding, current: str
    ) -> Listing:
        """Return the listing of a volume group. Without a `current` snapshot, take one."""
        async with self._locks[group_id]:
            row = self._served(group_id, node_id)
            if row is None or row.revision != holding.revision:
                raise Unavailable("the volume group has changed meanwhile")
            if row.takeover and row.takeover.kind is TakeoverKind.PLANNED:
                current = row.takeover.snapshot or current
            have = (await self._pool.contents(group_id)).snapshots
            newest = current if current in have else await self._take(row)
            self._parents[group_id][node_id] = frozenset((*holding.snapshots, newest))
            await self._prune(row)
            have = (await self._pool.contents(group_id)).snapshots
            return Listing(newest=newest, snapshots=tuple(sorted(have)))

    async def send(self, request: Request) -> AsyncIterator[Chunk]:
        """Yield the pieces of a snapshot, and then their length."""
        order: SendOrder = codec.structure(request.body, SendOrder, lenient=True)
        if self._served(order.group_id, order.node_id) is None:
            raise Denied("that node is not a standby of this volume group")
        used = Counter((order.group_id, name) for name in (order.snapshot, order.parent))
        self._sending += used
        try:
            have = (await self._pool.contents(order.group_id)).snapshots
            if not {order.snapshot, order.parent} <= {*have, None}:
                raise Unavailable("that snapshot was deleted meanwhile")
            length = 0
            async with self._pool.sending(order.group_id, order.snapshot, order.parent) as pieces:
                async for piece in pieces:
                    length += len(piece)
                    yield Chunk(None, (piece,))
            yield Chunk(length)
        finally:
            self._sending -= used


async def remove_snapshots(pool: Pool, row: VolumeGroup, snapshots: Collection[str]) -> None:
    """Delete these snapshots. Kept ones that nobody has given up become retained data."""
    for name, label in decide.to_retain(row, snapshots).items():
        await pool.retain(row.id, name, label)
    await pool.delete(row.id, snapshots)


async def set_up(pool: LivePool, row: VolumeGroup) -> None:
    """Create the live data of the row's epoch, and let volumes join and leave it."""
    found = await pool.contents(row.id)
    if decide.is_ahead(row, found.epoch, found.snapshots):
        raise Conflict(AHEAD)
    # Volumes that never got into a group must be able to leave it, even if no pool can be made.
    if found.epoch != row.epoch and (row.names or row.started_epoch):
        await _begin(pool, row, found)
    await place_volumes(pool, row)


async def place_volumes(pool: Volumes, row: VolumeGroup) -> None:
    """Let volumes join and leave the live data, and let the engine show those that stay."""
    if row.started_epoch < row.epoch:  # a kept snapshot may have volumes that have left since
        had = {
            name for snapshot in row.kept if snapshot.name == row.base for name in snapshot.names
        }
        for name in sorted(had - row.volumes):
            await pool.release(row.id, name, keeps=False)
    for name, change in row.changes.items():
        if not change.joins:
            await pool.release(row.id, name, keeps=change is Change.RELEASE)
    for name in row.names:
        joining = row.changes.get(name)
        must_exist = joining is not Change.CREATE
        await pool.attach(row.id, name, adopts=joining is not None, must_exist=must_exist)


async def _begin(pool: LivePool, row: VolumeGroup, found: Contents) -> None:
    """Create the live data of the row's epoch. Data that tasks have used is never made anew."""
    has_base = row.base in ("", *found.snapshots) or row.base.startswith(RETAINED_PREFIX)
    if row.started_epoch == row.epoch or not has_base:
        raise data_gone(row)
    if found.epoch is not None:
        await pool.retire(row.id, keeps=found.epoch != row.spare_epoch)
    await pool.begin(row.id, row.epoch, row.base or None)


def data_gone(row: VolumeGroup) -> Conflict:
    """Return the error of a primary that lacks the data of the row's epoch."""
    hint = "if no standby takes over, bring the pool back or stop this node"
    return Conflict(f"{DATA_GONE} {row.title}", hint=hint)
