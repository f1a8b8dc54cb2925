"""Do a standby's work: poll the primaries, fetch their snapshots, and offer them in a takeover."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

from attrs import define, evolve

from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.standby import decide
from meshswarm.features.standby.agent.pool import Pool
from meshswarm.features.standby.agent.primaries import AHEAD, remove_snapshots
from meshswarm.features.standby.agent.promises import Promises
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.node_links import NodeLink
from meshswarm.mesh.requests import Chunk, whole_of
from meshswarm.model.standby import CopyState, TakeoverKind, VolumeGroup, is_snapshot_name
from meshswarm.model.standby_messages import (
    POLL,
    SEND,
    CopyStatus,
    Holding,
    Listing,
    Poll,
    SendOrder,
)
from meshswarm.store.topics.standby import ReportStandby

log = logging.getLogger(__name__)

Reach = Callable[[NodeId], Awaitable[NodeLink]]

SILENCE_S = 30.0
"""How long a standby waits for the answer to a poll, and for each piece of a snapshot."""

ATTEMPTS = 3
"""After this many failed fetches in a row, a standby reports the reason, and tries once without a
parent, in case its copy of the parent is damaged."""


@define
class _Copy:
    """A standby's knowledge of one revision of a group. Times are those of the boot clock."""

    revision: int
    began_ms: int
    fresh_ms: int | None = None
    """When the newest snapshot was known to have all writes."""
    listing: Listing | None = None
    """The answer to a poll, until its snapshots are fetched."""
    polled_ms: int = 0
    received_bytes: int = 0
    failures: int = 0
    obstacle: str = ""
    unanswered: str = ""
    """Why the last poll has failed."""
    is_checked: bool = False
    """Whether the node is known to have no live data, and no other volumes of these names."""

    def lag_ms(self, now_ms: int) -> int:
        """Return the lag, or else the time for which this revision has been known."""
        return now_ms - (self.began_ms if self.fresh_ms is None else self.fresh_ms)


class Copies:
    """The standby's part for all volume groups of a node."""

    def __init__(
        self, me: NodeId, pool: Pool, reach: Reach, promises: Promises, boot_ms: Callable[[], int]
    ) -> None:
        self._me, self._pool, self._reach, self._promises = me, pool, reach, promises
        self._boot_ms = boot_ms
        self._copies: dict[str, _Copy] = {}
        self.hears_host: Callable[[NodeId], bool] = lambda node_id: False
        """Returns whether a node's host answers, whatever the node itself does."""
        self.unfit: Callable[[], str] = str
        """Returns why this node could start no task right now, before the leader knows it."""

    def _copy(self, row: VolumeGroup) -> _Copy:
        if row.id not in self._copies or self._copies[row.id].revision != row.revision:
            self._copies[row.id] = _Copy(row.revision, self._boot_ms())
        return self._copies[row.id]

    def forget(self, group_id: str) -> None:
        """Forget a volume group of which this node is no longer a standby."""
        self._copies.pop(group_id, None)

    async def status(self, row: VolumeGroup) -> CopyStatus:
        """Return how recent this node's copy is."""
        copy, have = self._copy(row), (await self._pool.contents(row.id)).snapshots
        return CopyStatus(
            snapshot=decide.newest_copy(row, have),
            lag_ms=None if copy.fresh_ms is None else self._boot_ms() - copy.fresh_ms,
            received_bytes=copy.received_bytes,
        )

    async def poll(self, primary: NodeId, rows: Sequence[VolumeGroup]) -> None:
        """Ask the primary about its groups that are not being fetched. `work` fetches them."""
        asked: dict[str, tuple[_Copy, Holding]] = {}
        for row in rows:
            copy = self._copy(row)
            if copy.listing is None and copy.is_checked and not row.is_lost:
                have = tuple(sorted((await self._pool.contents(row.id)).snapshots))
                asked[row.id] = copy, Holding(revision=row.revision, snapshots=have)
        if not asked:
            return
        poll = Poll(node_id=self._me, groups={key: holding for key, (_, holding) in asked.items()})
        try:
            link, polled_ms = await self._reach(primary), self._boot_ms()
            reply = await link.call(POLL, codec.unstructure(poll), timeout_s=SILENCE_S)
        except MeshswarmError as error:
            for copy, _ in asked.values():
                copy.unanswered = f"the primary does not answer: {error.message}"
            raise
        listings: dict[str, Listing] = codec.structure(reply.body, dict[str, Listing], lenient=True)
        for group_id in sorted(listings.keys() & asked.keys()):
            if all(
                map(is_snapshot_name, (listings[group_id].newest, *listings[group_id].snapshots))
            ):
                self._promises.heard(group_id)
                copy = asked[group_id][0]
                copy.listing, copy.polled_ms, copy.unanswered = listings[group_id], polled_ms, ""

    async def work(self, row: VolumeGroup) -> ReportStandby | None:
        """Renew the copy. Return the report, unless the row says it already."""
        copy = self._copy(row)
        try:
            await self._check(row, copy)
            if copy.listing is not None and not row.is_lost:
                await self._fetch_all(row, copy, copy.listing)
                copy.failures, copy.obstacle = 0, ""
        except MeshswarmError as error:
            copy.failures += 1
            log.info("group=%s cannot renew the copy: %s", row.id, error.message)
            if copy.failures >= ATTEMPTS or isinstance(error, Conflict):
                copy.obstacle = error.sentence
        finally:
            copy.listing, copy.received_bytes = None, 0
        return await self._report(row, copy)

    def overdue(self, row: VolumeGroup) -> ReportStandby | None:
        """Return the report that a copy has fallen behind while `work` is still fetching."""
        known, copy = row.standby(self._me), self._copies.get(row.id)
        if known is None or known.state is not CopyState.WHOLE or row.takeover is not None:
            return None
        if copy is None or copy.revision != row.revision or copy.listing is None:
            return None
        if copy.lag_ms(self._boot_ms()) <= row.policy.behind_ms:
            return None
        return ReportStandby(
            id=row.id, node_id=self._me, revision=row.revision, state=CopyState.BEHIND
        )

    async def _check(self, row: VolumeGroup, copy: _Copy) -> None:
        if not copy.is_checked:
            await self._retire(row)
            await self._pool.check_absent(row.id, row.names)
            copy.is_checked = True

    async def _retire(self, row: VolumeGroup) -> frozenset[str]:
        """End the live data of a time when this node was the primary. Return the snapshots."""
        found = await self._pool.contents(row.id)
        if decide.is_ahead(row, found.epoch, found.snapshots):
            raise Conflict(AHEAD)
        if found.epoch is not None:
            # The last snapshot of a planned takeover has everything, and stays as the base.
            await self._pool.retire(row.id, keeps=found.epoch != row.spare_epoch)
        elif decide.unmeasured(row, self._me):  # the pool may have lost the data
            for name in row.names:
                await self._pool.hide(row.id, name)
        return found.snapshots

    async def drop(self, row: VolumeGroup) -> None:
        """Remove this node's copy. Writes and snapshots that no other node has are retained."""
        have = await self._retire(row)
        if row.started_epoch < row.epoch and any(kept.name in have for kept in row.kept):
            raise Unavailable("the new primary has yet to report which snapshots it has")
        await remove_snapshots(self._pool, row, have)

    async def _fetch_all(self, row: VolumeGroup, copy: _Copy, listing: Listing) -> None:
        have = (await self._pool.contents(row.id)).snapshots
        # One kept snapshot in each round, so that many of them cannot hold up the newest.
        missing = decide.to_fetch(row, listing, have)
        for name in missing[: 1 + (listing.newest in missing)]:
            is_doubted = copy.failures % ATTEMPTS == ATTEMPTS - 1 and not self._pool.facts.low_space
            parent = None if is_doubted else decide.parent_for(listing, have)
            order = SendOrder(node_id=self._me, group_id=row.id, snapshot=name, parent=parent)
            link = await self._reach(row.primary)
            async with link.stream(SEND, codec.unstructure(order)) as chunks:
                await self._pool.receive(row.id, name, parent, _pieces(chunks, copy))
            have |= {name}
            copy.fresh_ms = copy.polled_ms
        copy.fresh_ms = copy.polled_ms
        if unused := decide.superfluous(row, have, {listing.newest}):
            await remove_snapshots(self._pool, row, unused)

    async def _report(self, row: VolumeGroup, copy: _Copy) -> ReportStandby | None:
        known, now_ms = row.standby(self._me), self._boot_ms()
        assert known is not None, "only a standby renews a copy"
        have: frozenset[str] = frozenset()
        if copy.is_checked:
            have = await self._usable(row)
        elif not copy.obstacle:
            return None
        lag_ms = copy.lag_ms(now_ms)
        state = decide.state_of(row, have, lag_ms)
        if copy.fresh_ms is None and state is CopyState.WHOLE is not known.state:
            state = CopyState.BEHIND  # nobody knows how old the copy is
        doubt = copy.unanswered if lag_ms > decide.UNANSWERED_MS else ""
        if (low := self._pool.facts.low_space) and state is not CopyState.COPYING:
            doubt = f"it may lack the disk space to run, since {low}"
        doubt = self.unfit() or doubt
        if doubt and state is CopyState.WHOLE:
            state = CopyState.BEHIND
        obstacle = copy.obstacle or doubt
        report = ReportStandby(
            id=row.id, node_id=self._me, revision=row.revision, state=state, obstacle=obstacle
        )
        if row.takeover and known.offer is None and (snapshot := self._offered(row, have)):
            # The base is at least as old as this revision. The store knows a second lower bound.
            is_base = snapshot == row.base and row.last_switch and row.last_switch.epoch
            return evolve(
                report,
                takeover=row.takeover.number,
                snapshot=snapshot,
                age_ms=lag_ms if copy.fresh_ms is not None or is_base else None,
                silent_ms=self._promises.silent_ms(row.id),
            )
        is_known = known.state is state and bool(known.obstacle) == bool(obstacle)
        return None if is_known else report

    async def _usable(self, row: VolumeGroup) -> frozenset[str]:
        """Return the snapshots that count as a copy.

        A lost primary retains newer data than the snapshot with which its successor began. So it
        does not offer that snapshot, and a user can fail back to the retained data.
        """
        have, last = (await self._pool.contents(row.id)).snapshots, row.last_switch
        if last and (last.kind, last.source) == (TakeoverKind.LOST, self._me) and row.base in have:
            is_retained = await self._pool.retained(row.id, last.epoch) is not None
            return have - {row.base} if is_retained else have
        return have

    def _offered(self, row: VolumeGroup, have: frozenset[str]) -> str:
        """Return the snapshot with which this node can take over now; "" if it cannot."""
        takeover = row.takeover
        if row.is_lost:
            return "" if self._awaits_primary(row) else decide.newest_copy(row, have)
        if takeover is None or takeover.kind is not TakeoverKind.PLANNED or self.unfit():
            return ""
        needed = {takeover.snapshot, *(snapshot.name for snapshot in row.kept if snapshot.is_taken)}
        return takeover.snapshot if takeover.target == self._me and needed <= have else ""

    def _awaits_primary(self, row: VolumeGroup) -> bool:
        """Return whether the primary may still serve, or is about to return with all writes."""
        promises = self._promises
        if row.takeover is None or promises.binding_ms(row.id):
            return True
        if row.is_seized:
            return not row.takeover.is_stopped
        is_expected = row.primary in promises.supervised and self.hears_host(row.primary)
        return is_expected and promises.silent_ms(row.id) < decide.FROZEN_MS


async def _pieces(chunks: AsyncIterator[Chunk], copy: _Copy) -> AsyncIterator[bytes]:
    """Yield the pieces of a snapshot, and raise `Unavailable` if some are missing."""
    copy.received_bytes = 0
    while True:
        try:
            async with asyncio.timeout(SILENCE_S):
                chunk = await anext(chunks, Chunk())
        except TimeoutError:
            raise Unavailable(f"no data arrived for {SILENCE_S:g} s") from None
        if not chunk.payloads:
            break
        piece = whole_of(chunk)
        copy.received_bytes += len(piece)
        yield piece
    if chunk.body != copy.received_bytes:
        raise Unavailable("a part of the snapshot did not arrive")
