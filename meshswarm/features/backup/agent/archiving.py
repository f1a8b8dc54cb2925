"""Send the WAL of streamed databases to the repository, and make their bases."""

import asyncio
import logging
import posixpath
import secrets
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Protocol

from attrs import Factory, define, evolve

from meshswarm.agent.volumes import host_folders
from meshswarm.agent.volumes.data import translated
from meshswarm.errors import MeshswarmError, NotFound, Unavailable
from meshswarm.features.backup.decide.snapshots import tag_of
from meshswarm.features.backup.decide.wal import Batch, can_share
from meshswarm.features.backup.repository import save_path, snapshots
from meshswarm.features.backup.restic import Restic
from meshswarm.model.backup import Part, PartKind
from meshswarm.model.backup_messages import SaveOrder, ShipOrder
from meshswarm.model.postgres import Goal, Mark, Recovery, Server
from meshswarm.model.registry import NeededImage
from meshswarm.model.standby import VolumeGroup
from meshswarm.model.wal import Archive

log = logging.getLogger(__name__)

_TRANSIENT = (
    *("pg_wal", "pg_replslot", "pg_dynshmem", "pg_notify", "pg_serial", "pg_snapshots"),
    *("pg_stat_tmp", "pg_subtrans", "base/pgsql_tmp", "postmaster.pid", "postmaster.opts"),
)
"""The files that a base leaves out. See PostgreSQL's manual, "Backing Up the Data Directory"."""


@define
class _Sent:
    """The record of this process's shipments for one volume."""

    turn: asyncio.Lock = Factory(asyncio.Lock)
    batch: Batch | None = None
    """The content of the batch's folder; None if that is not known."""
    commits: str = ""
    added_bytes: int = 0
    """How much the repository has grown since the last backup."""


class Archiver:
    """Carries out `ShipOrder`s, and saves the parts of streamed volumes."""

    def __init__(self, databases: Databases) -> None:
        self._databases, self._sent = databases, defaultdict[str, _Sent](_Sent)

    async def ship(self, restic: Restic, order: ShipOrder) -> Archive:
        """Send the new WAL, and return the archive's state. Record and raise a lasting failure."""
        databases, sent = self._databases, self._sent[order.volume]
        async with sent.turn:
            row = databases.row_of(order.volume)
            try:
                with translated("its node"):
                    await self._ship(restic, order, row, sent)
            except MeshswarmError as error:
                archive = databases.row_of(order.volume).stream.archive
                if not isinstance(error, Unavailable):
                    await databases.report(row, evolve(archive, failure=error.sentence[:500]))
                raise
            return databases.row_of(order.volume).stream.archive

    async def _ship(self, restic: Restic, order: ShipOrder, row: VolumeGroup, sent: _Sent) -> None:
        databases, archive = self._databases, row.stream.archive
        if not archive.line and await databases.server_of(row) is None:
            raise Unavailable("PostgreSQL does not run")
        is_level = (
            sent.batch is not None and _continues(sent.batch, archive) and not archive.failure
        )
        if is_level and not order.is_forced and await databases.commits(row) == sent.commits:
            return
        mark = await databases.mark(row)
        fresh = Archive(line=secrets.token_hex(8), timeline=mark.timeline, position=mark.position)
        fresh = evolve(fresh, system=mark.system)
        try:
            is_same = archive.line and archive.system == mark.system
            await self._send(restic, order, row, archive if is_same else fresh, mark)
        except _Gap:
            log.warning("the archive of %s has a gap, and needs a new base", order.volume)
            await self._send(restic, order, row, evolve(fresh, gap_ms=mark.at_ms), mark)
        sent.commits = mark.commits

    async def _send(
        self, restic: Restic, order: ShipOrder, row: VolumeGroup, archive: Archive, mark: Mark
    ) -> None:
        """Save batches until the archive has reached the mark."""
        databases, sent = self._databases, self._sent[order.volume]
        folder, part = databases.batch_of(row), Part(kind=PartKind.DATA, name=order.volume)
        # The former primary may have archived WAL that its standby never got.
        start = min(archive.position, dict(mark.forks).get(archive.timeline, archive.position))
        if start > mark.position:
            raise _Gap("the database is older than its archive")
        while sent.batch is None or sent.batch.until_ms != mark.at_ms:
            batch, sent.batch = sent.batch, None
            if batch is None or batch.timeline != mark.timeline or not _continues(batch, archive):
                await asyncio.to_thread(host_folders.delete, folder)
                batch = Batch(
                    line=archive.line, timeline=mark.timeline, start=start, end=start, until_ms=0
                )
            try:
                start = await databases.fill_batch(row, start, mark)
            except NotFound as error:
                raise _Gap(error.message) from error
            is_done = start == mark.position
            batch = evolve(batch, end=start, until_ms=mark.at_ms if is_done else archive.until_ms)
            saved = await save_path(restic, part, (*order.tags, *batch.tags), folder)
            sent.added_bytes += saved.added_bytes
            archive = evolve(
                archive, timeline=mark.timeline, position=start, until_ms=batch.until_ms, failure=""
            )
            await databases.report(row, archive)
            sent.batch = batch if is_done else None

    async def save(self, restic: Restic, order: SaveOrder, part: Part) -> Part | None:
        """Back up a streamed volume. Return None if no server runs: a file backup is enough."""
        row = self._databases.row_of(part.name)
        if (server := await self._databases.server_of(row)) is None:
            return None
        tags = tuple(tag for tag in order.tags if not tag.startswith("backup="))
        shipping = ShipOrder(
            repository=order.repository, tags=tags, volume=part.name, is_forced=True
        )
        archive, earlier = await self.ship(restic, shipping), order.streamed[part.name]
        listed = await snapshots(restic, tag_of(part)) if earlier else []
        is_there = earlier and any(snapshot.id.startswith(earlier.snapshot) for snapshot in listed)
        batches = [snapshot.batch for snapshot in listed if snapshot.batch]
        if earlier and is_there and can_share(earlier, server, archive, batches):
            part = evolve(
                earlier, node=part.node, slots=part.slots, added_bytes=0, has_shrunk=False
            )
        else:
            part = await self._base(restic, order, part, server, archive)
            archive = await self.ship(restic, shipping)
        if part.recovery is None or part.recovery.line != archive.line:
            raise Unavailable("the archive got a gap while the base was made")
        sent = self._sent[part.name]
        added_bytes, sent.added_bytes = part.added_bytes + sent.added_bytes, 0
        recovery = evolve(part.recovery, position=archive.position, at_ms=archive.until_ms)
        return evolve(part, recovery=recovery, added_bytes=added_bytes)

    async def _base(
        self, restic: Restic, order: SaveOrder, part: Part, server: Server, archive: Archive
    ) -> Part:
        skipped = [posixpath.normpath(f"{server.folder}/{name}") for name in _TRANSIENT]
        skipped += order.skipped.get(part.name, ())
        async with self._databases.basing(self._databases.row_of(part.name)) as (path, start, stop):
            part = await save_path(restic, part, order.tags, path, skipped, reads_all=True)
            label = await stop()
        recovery = Recovery(
            server=server, line=archive.line, label=label, start=start, based_ms=archive.until_ms
        )
        return evolve(part, recovery=recovery)


class _Gap(NotFound):
    """The server lacks WAL that the archive needs."""


def _continues(batch: Batch, archive: Archive) -> bool:
    return (batch.line, batch.end) == (archive.line, archive.position)


# --- what backups need of streamed databases, which the feature `standby` provides ----------------


class Databases(Protocol):
    """Calls raise `MeshswarmError`, `RuntimeFailure` or `OSError`."""

    def row_of(self, volume: str) -> VolumeGroup:
        """Return the group of a volume. Raises `Unavailable` unless this node serves it."""

    async def report(self, row: VolumeGroup, archive: Archive) -> None:
        """Record the state of the archive, and wait until `row_of` shows it."""

    async def server_of(self, row: VolumeGroup) -> Server | None:
        """Return the server that runs on the volume group; None if no task runs."""

    async def commits(self, row: VolumeGroup) -> str:
        """Return a text that changes with each commit."""

    async def mark(self, row: VolumeGroup) -> Mark:
        """Return a position after all confirmed commits."""

    def batch_of(self, row: VolumeGroup) -> Path:
        """Return the folder for the WAL that is being sent."""

    async def fill_batch(self, row: VolumeGroup, start: int, mark: Mark) -> int:
        """Add the WAL from `start` on to the batch. Return the position that the batch reaches.

        :raises NotFound: if the server no longer has that WAL.
        """

    def basing(
        self, row: VolumeGroup
    ) -> AbstractAsyncContextManager[tuple[Path, int, Callable[[], Awaitable[str]]]]:
        """Yield the volume's folder, the start of its WAL, and the call that ends the base.

        That call returns the base's label.
        """

    async def obtainable(self, server: Server, other: NeededImage | None) -> Server:
        """Return the server. If this node cannot get the server's image, use `other` instead."""

    async def replay(
        self, volume: Path, wal: Path, recovery: Recovery, goal: Goal, end: int
    ) -> None:
        """Turn a base into a database that has shut down at the goal. The WAL must reach `end`."""

    async def stage_snapshot(
        self, row: VolumeGroup, name: str, volume: Path, server: Server
    ) -> None:
        """Copy a replayed database into the pool, so that the volume group can return to it."""
