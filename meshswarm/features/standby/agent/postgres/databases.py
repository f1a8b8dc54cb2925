"""Give the archive what it needs of a database on this node, whether that is streamed or not."""

import asyncio
import hashlib
import re
import secrets
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

from attrs import evolve

from meshswarm.agent.agent import Agent
from meshswarm.errors import Conflict, MeshswarmError, NotFound, Unavailable
from meshswarm.features.standby.agent.postgres.containers import Containers
from meshswarm.features.standby.agent.postgres.data_folder import HISTORY, DataFolder
from meshswarm.features.standby.agent.postgres.primary import mark_of
from meshswarm.features.standby.agent.postgres.psql import COMMITS, START_BASE, STOP_BASE, Psql
from meshswarm.features.standby.agent.postgres.servers import PostgresServers
from meshswarm.model.postgres import HELP, Mark, Server
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.wal import Archive
from meshswarm.store.topics.volume_groups import ReportArchive

BATCH_BYTES = 256 << 20
"""How much WAL one snapshot has at most, unless a single segment is larger."""

SEAL_BYTES = 256
"""This much WAL has the record of a mark, with its time."""

TABLESPACES = "it has tablespaces, which backups cannot save"

SEGMENT = re.compile(r"[0-9A-F]{24}")


class LocalDatabase(ABC):
    """The part of `Database` that only reads files and asks the server."""

    _commit = "on"
    """The `synchronous_commit` of the node's own commits."""

    def __init__(self, agent: Agent, containers: Containers) -> None:
        self._agent, self._containers, self._do = agent, containers, containers.calls.finish

    @abstractmethod
    async def _data(self) -> DataFolder:
        """Return `PGDATA`."""

    @abstractmethod
    def _runs(self) -> bool:
        """Return whether the server's task runs."""

    @abstractmethod
    def _session(self) -> AbstractAsyncContextManager[Psql]:
        """Yield a session with the server."""

    async def _with_strangers(self, server: Server) -> Server:
        """Return a server that shares no base if the volume has files that no WAL carries."""
        is_pure = not await self._do((await self._data()).stranger)
        return server if is_pure else evolve(server, files=secrets.token_hex(8))

    async def commits(self) -> str:
        """Return a text that changes with each commit."""
        if not self._runs():
            return str(await self._do((await self._data()).control))
        async with self._session() as psql:
            return str(await psql.ask(COMMITS))

    async def mark(self) -> Mark:
        """Return a position after all confirmed commits."""
        now_ms = self._agent.host.wall_ms()
        return await mark_of(
            self._containers, await self._data(), self._session, "meshswarm", now_ms, self._commit
        )

    async def fill_batch(self, batch: Path, start: int, mark: Mark) -> int:
        """Add the WAL from `start` on to the batch. Return the position that the batch reaches."""
        return await self._do(copy_wal, await self._data(), batch, start, mark)

    @asynccontextmanager
    async def basing(self) -> AsyncIterator[tuple[Path, int, Callable[[], Awaitable[str]]]]:
        """Yield the volume's folder, the start of its WAL, and the call that ends the base."""
        data = await self._data()
        is_oldest = (await self._do(data.read, "PG_VERSION") or b"").strip() == b"14"
        async with self._session() as psql:

            async def stop() -> str:
                return str(await psql.ask(STOP_BASE[is_oldest], None))[:1_000]

            yield data.volume, int(await psql.ask(START_BASE[is_oldest], None)), stop


class StreamedDatabase(LocalDatabase):
    """A database with `standby: postgres`. Its stream's primary keeps the WAL for the archive."""

    def __init__(
        self, agent: Agent, servers: PostgresServers, group: Callable[[], VolumeGroup]
    ) -> None:
        super().__init__(agent, servers.containers)
        self._group, self._row = group, group()
        self._primary = servers.primary(self._row.id)
        self._live = servers.pool.folder(self._row.id, "live")

    async def _data(self) -> DataFolder:
        return await self._do(self._live.data)

    def _runs(self) -> bool:
        return self._primary.runs(self._row)

    def _session(self) -> AbstractAsyncContextManager[Psql]:
        return self._primary.session(is_sender=True)

    @property
    def archive(self) -> Archive:
        """Return the state of the archive."""
        return self._group().stream.archive

    async def prepare(self) -> bool:
        """Raise `Unavailable` if a line cannot begin yet. A stream can always be archived."""
        if not self.archive.line and await self.server() is None:
            raise Unavailable("PostgreSQL does not run")
        return True

    async def report(self, archive: Archive) -> None:
        """Record the state of the archive, and wait until the row shows it."""
        row = self._row
        report = ReportArchive(
            id=row.id, node_id=row.primary, revision=row.revision, archive=archive
        )
        try:
            await self._agent.session.propose(report)
        except Conflict as error:
            raise Unavailable(error.message) from error
        for _ in range(100):
            if self.archive == archive:
                return
            await asyncio.sleep(0.1)
        raise Unavailable("the managers have not confirmed the state of the archive")

    async def note_wait(self, error: MeshswarmError) -> None:
        """Record nothing, since the volume group says why its server cannot be asked."""

    async def server(self) -> Server | None:
        """Return the server that runs on the data; None if no task runs."""
        if not self._runs():
            return None
        if (source := await self._primary.source(self._row)) is None or source.task is None:
            raise Unavailable("PostgreSQL takes no connections yet")
        if await self._do((await self._data()).names, "pg_tblspc"):
            raise Conflict(TABLESPACES, hint=HELP)
        return await self._with_strangers(source.server)


# --- the files of the WAL (all calls block) -------------------------------------------------------


def _segments(data: DataFolder, size: int) -> Callable[[int], str]:
    """Return a function that names the file with a position.

    The segment in which a timeline begins also has the end of the former one.
    """
    newest = {name[8:]: name for name in data.names("pg_wal") if SEGMENT.fullmatch(name)}
    return lambda at: newest.get(f"{at >> 32:08X}{at % (1 << 32) // size:08X}", "missing")


def copy_wal(data: DataFolder, batch: Path, start: int, mark: Mark) -> int:
    """Copy the segments from `start` to the mark, or until the batch is full.

    Return the position that the batch has reached. Raises `NotFound` if a segment is gone.
    """
    size = data.segment_bytes()
    segment_at = _segments(data, size)
    batch.mkdir(parents=True, exist_ok=True)
    for name in filter(HISTORY.fullmatch, data.names("pg_wal")):
        (batch / name).write_bytes(data.read(f"pg_wal/{name}") or b"")
    for at in range(start - start % size, mark.flushed, size):
        name = segment_at(at)
        is_full = size * len(list(batch.glob("?" * 24))) >= BATCH_BYTES
        if is_full and at < mark.position and not (batch / name).exists():
            return max(start, at)
        try:
            with data.reading(f"pg_wal/{name}") as source:
                (batch / name).write_bytes(source.read(size))
            with data.reading(f"pg_wal/{name}"):  # the server renames a segment before it reuses it
                pass
        except FileNotFoundError:
            if at <= mark.position:
                raise NotFound("PostgreSQL has deleted WAL that the archive lacks") from None
    return mark.position


def seal_at(data: DataFolder, position: int) -> str:
    """Return a digest of the WAL before this position in its segment; "" if it is gone."""
    size = data.segment_bytes()
    length = min(position % size, SEAL_BYTES)
    try:
        with data.reading(f"pg_wal/{_segments(data, size)(position)}") as source:
            source.seek(position % size - length)
            return hashlib.sha256(source.read(length)).hexdigest()[:20]
    except FileNotFoundError:
        return ""
