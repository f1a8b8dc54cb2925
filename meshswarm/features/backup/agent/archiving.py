"""Send the WAL of databases to the repository, and make their bases."""

import asyncio
import logging
import posixpath
import secrets
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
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
from meshswarm.ids import digest_id
from meshswarm.model.backup import Part, PartKind
from meshswarm.model.backup_messages import SaveOrder, ShipOrder
from meshswarm.model.postgres import Goal, Mark, Recovery, Server
from meshswarm.model.registry import NeededImage
from meshswarm.model.wal import Archive, ArchivedVolume

log = logging.getLogger(__name__)

UNUSED_S = 900.0
"""How long the copy of a batch stays on the node after its last shipment."""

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
    used_s: float = 0.0
    added_bytes: int = 0
    """How much the repository has grown since the last backup."""


class Archiver:
    """Carries out `ShipOrder`s, and saves the parts of databases. Batches lie in `folder`."""

    def __init__(self, databases: Databases, folder: Path) -> None:
        self._databases, self._folder = databases, folder
        self._sent = defaultdict[str, _Sent](_Sent)

    async def run(self) -> None:
        """Delete the batches of databases that have left or are idle, until cancelled."""
        while True:
            await asyncio.sleep(UNUSED_S)
            for folder in await asyncio.to_thread(lambda: list(self._folder.glob("*"))):
                async with (sent := self._sent[folder.name]).turn:
                    if time.monotonic() > sent.used_s + UNUSED_S:
                        sent.batch = None
                        await asyncio.to_thread(host_folders.delete, folder)

    async def release(self, row: ArchivedVolume) -> None:
        """Let the server of this volume keep no WAL for the archive."""
        async with self._sent[digest_id(row.volume)].turn:
            with translated("its node"):
                await self._databases.release(row)

    async def ship(self, restic: Restic, order: ShipOrder) -> Archive:
        """Send the new WAL, and return the archive's state. Record and raise a lasting failure."""
        return (await self._shipped(restic, order)).archive

    async def _shipped(self, restic: Restic, order: ShipOrder) -> Database:
        async with (sent := self._sent[digest_id(order.volume)]).turn:
            database = self._databases.database(order.volume, order.row)
            sent.used_s = time.monotonic()
            try:
                with translated("its node"):
                    if await database.prepare():
                        await self._ship(restic, order, database, sent)
            except Unavailable as error:
                await database.note_wait(error)
                raise
            except MeshswarmError as error:
                await database.report(evolve(database.archive, failure=error.sentence[:500]))
                raise
            return database

    async def _ship(
        self, restic: Restic, order: ShipOrder, database: Database, sent: _Sent
    ) -> None:
        archive = database.archive
        is_level = (
            sent.batch is not None and _continues(sent.batch, archive) and not archive.failure
        )
        if is_level and not order.is_forced and await database.commits() == sent.commits:
            return
        mark = await database.mark()
        fresh = Archive(line=secrets.token_hex(8), timeline=mark.timeline, position=mark.position)
        fresh = evolve(fresh, system=mark.system)
        try:
            is_same = archive.line and archive.system == mark.system
            await self._send(restic, order, database, archive if is_same else fresh, mark)
        except _Gap as gap:
            log.warning("the archive of %s needs a new base: %s", order.volume, gap.message)
            await self._send(restic, order, database, evolve(fresh, gap_ms=mark.at_ms), mark)
        sent.commits = mark.commits

    async def _send(
        self, restic: Restic, order: ShipOrder, database: Database, archive: Archive, mark: Mark
    ) -> None:
        """Save batches until the archive has reached the mark."""
        sent, part = (
            self._sent[key := digest_id(order.volume)],
            Part(kind=PartKind.DATA, name=order.volume),
        )
        folder = self._folder / key / "wal"
        await asyncio.to_thread(self._folder.mkdir, 0o700, exist_ok=True)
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
                start = await database.fill_batch(folder, start, mark)
            except NotFound as error:
                raise _Gap(error.message) from error
            is_done = start == mark.position
            batch = evolve(batch, end=start, until_ms=mark.at_ms if is_done else archive.until_ms)
            saved = await save_path(restic, part, (*order.tags, *batch.tags), folder)
            sent.added_bytes += saved.added_bytes
            archive = evolve(
                archive, timeline=mark.timeline, position=start, until_ms=batch.until_ms, failure=""
            )
            await database.report(archive)
            sent.batch = batch if is_done else None

    async def _reached(
        self, restic: Restic, order: SaveOrder, volume: str
    ) -> tuple[Database, Server] | None:
        """Send all WAL. Return the running server; None if only its files can be backed up."""
        row = order.archives.get(volume)
        if row is None and await self._databases.database(volume, None).server() is None:
            return None
        try:
            database = await self._shipped(restic, _shipping(order, volume))
        except MeshswarmError as error:
            if row is None:
                raise
            log.info("%s is backed up without its WAL: %s", volume, error.message)
            return None
        server = await database.server()
        return (database, server) if server and database.archive.line else None

    @asynccontextmanager
    async def around_snapshots(
        self, restic: Restic, order: SaveOrder
    ) -> AsyncIterator[Mapping[str, Recovery]]:
        """Make bases of the snapshots that the block takes. The result is filled afterwards.

        A snapshot is a state that a crash could leave, so it has its own WAL. The archive continues
        that WAL if the same line has begun before the snapshot and goes on after it.
        """
        before, found = dict[str, Archive](), dict[str, Recovery]()
        for volume in sorted(order.archives.keys() & order.volume_groups.keys()):
            if reached := await self._reached(restic, order, volume):
                before[volume] = reached[0].archive
        yield found
        for volume, first in before.items():
            reached = await self._reached(restic, order, volume)
            if reached and (last := reached[0].archive).line == first.line:
                found[volume] = Recovery(
                    server=reached[1],
                    line=last.line,
                    label="",
                    start=first.position,
                    based_ms=last.until_ms,
                    position=last.position,
                    at_ms=last.until_ms,
                )

    def with_wal(self, part: Part, recovery: Recovery) -> Part:
        """Return the part with its recovery, and with the WAL since the last backup in its size."""
        sent = self._sent[digest_id(part.name)]
        added_bytes, sent.added_bytes = part.added_bytes + sent.added_bytes, 0
        return evolve(part, recovery=recovery, added_bytes=added_bytes)

    async def save(self, restic: Restic, order: SaveOrder, part: Part) -> Part | None:
        """Back up a database while it runs. Return None if only its files can be backed up."""
        if (reached := await self._reached(restic, order, part.name)) is None:
            return None
        database, server = reached
        archive, earlier = database.archive, order.streamed[part.name]
        listed = await snapshots(restic, tag_of(part)) if earlier else []
        is_there = earlier and any(snapshot.id.startswith(earlier.snapshot) for snapshot in listed)
        batches = [snapshot.batch for snapshot in listed if snapshot.batch]
        if earlier and is_there and can_share(earlier, server, archive, batches):
            part = evolve(
                earlier, node=part.node, slots=part.slots, added_bytes=0, has_shrunk=False
            )
        else:
            part = await _base(restic, order, part, database, server)
            archive = await self.ship(restic, _shipping(order, part.name))
        if part.recovery is None or part.recovery.line != archive.line:
            raise Unavailable("the archive got a gap while the base was made")
        recovery = evolve(part.recovery, position=archive.position, at_ms=archive.until_ms)
        return self.with_wal(part, recovery)


def _shipping(order: SaveOrder, volume: str) -> ShipOrder:
    tags = tuple(tag for tag in order.tags if not tag.startswith("backup="))
    row = order.archives.get(volume)
    return ShipOrder(repository=order.repository, tags=tags, volume=volume, is_forced=True, row=row)


async def _base(
    restic: Restic, order: SaveOrder, part: Part, database: Database, server: Server
) -> Part:
    skipped = [posixpath.normpath(f"{server.folder}/{name}") for name in _TRANSIENT]
    skipped += order.skipped.get(part.name, ())
    archive = database.archive
    async with database.basing() as (path, start, stop):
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


# --- what backups need of databases, which the feature `standby` provides -------------------------
# Calls raise `MeshswarmError`, `RuntimeFailure` or `OSError`.


class Database(Protocol):
    """The database in one volume of this node."""

    @property
    def archive(self) -> Archive:
        """Return the state of the archive."""

    async def prepare(self) -> bool:
        """Get ready for a shipment. If none is possible, record why, and return False."""

    async def report(self, archive: Archive) -> None:
        """Record the state of the archive."""

    async def note_wait(self, error: MeshswarmError) -> None:
        """Record an obstacle that may pass by itself."""

    async def server(self) -> Server | None:
        """Return the server that runs on the data; None if no task runs."""

    async def commits(self) -> str:
        """Return a text that changes with each commit."""

    async def mark(self) -> Mark:
        """Return a position after all confirmed commits."""

    async def fill_batch(self, batch: Path, start: int, mark: Mark) -> int:
        """Add the WAL from `start` on to the batch. Return the position that the batch reaches.

        :raises NotFound: if the server no longer has that WAL.
        """

    def basing(self) -> AbstractAsyncContextManager[tuple[Path, int, Callable[[], Awaitable[str]]]]:
        """Yield the volume's folder, the start of its WAL, and the call that ends the base.

        That call returns the base's label.
        """


class Databases(Protocol):
    """The databases of this node."""

    def database(self, volume: str, row: ArchivedVolume | None) -> Database:
        """Return the database in a volume. Without a `row` it is streamed.

        :raises Unavailable: if it is streamed, and this node does not serve it.
        """

    async def release(self, row: ArchivedVolume) -> None:
        """Let the server of this volume keep no WAL for the archive."""

    async def obtainable(self, server: Server, other: NeededImage | None) -> Server:
        """Return the server. If this node cannot get the server's image, use `other` instead."""

    async def replay(
        self, volume: Path, wal: Path, recovery: Recovery, goal: Goal, end: int
    ) -> None:
        """Turn a base into a database that has shut down at the goal. The WAL must reach `end`."""

    async def stage_snapshot(self, own_name: str, name: str, volume: Path, server: Server) -> None:
        """Copy a replayed database into the pool, so that its volume group can return to it."""
