"""Archive a database that a task runs on a mirrored or plain volume, just as its file starts it.

The server keeps WAL by a `wal_keep_size` that the node sets with `ALTER SYSTEM`. That needs no
restart, and the setting is a part of the data, so it also holds for a recovery on another node.
"""

import asyncio
import os
import re
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from attrs import evolve

from meshswarm.agent.agent import Agent
from meshswarm.agent.filled_placeholders import filled
from meshswarm.agent.task_record import TaskRecord
from meshswarm.agent.volumes.data import VolumeData
from meshswarm.errors import Conflict, MeshswarmError, NotFound, Unavailable
from meshswarm.features.standby.agent.postgres.containers import Containers
from meshswarm.features.standby.agent.postgres.data_folder import (
    AUTO_FILE,
    DataFolder,
    digest_of,
    start_of,
)
from meshswarm.features.standby.agent.postgres.databases import (
    SEGMENT,
    TABLESPACES,
    LocalDatabase,
    seal_at,
)
from meshswarm.features.standby.agent.postgres.psql import ARCHIVE_FACTS, Psql, session
from meshswarm.features.standby.launch import OLDEST, folder_in, has_other_command
from meshswarm.features.standby.synchrony import LEAST_KEPT_BYTES, wal_to_keep
from meshswarm.model.databases import POSTGRES, database_of
from meshswarm.model.host_data import path_of
from meshswarm.model.postgres import Mark, Server
from meshswarm.model.registry import images_needed
from meshswarm.model.service import TaskSpec
from meshswarm.model.wal import Archive, ArchivedVolume
from meshswarm.store.topics.backups import RecordArchive

_KEPT = re.compile(rb"^wal_keep_size = '(0x[0-9a-f]{1,8})'\n", re.MULTILINE)
"""The node writes its megabytes in hexadecimal, which tells its setting from a user's."""


class UnstreamedDatabase(LocalDatabase):
    """The `Database` of an `ArchivedVolume`."""

    _commit = "local"
    """Waiting for a user's own replica could take all WAL senders, and so lock that replica out."""

    def __init__(
        self, agent: Agent, containers: Containers, volumes: VolumeData, row: ArchivedVolume
    ) -> None:
        super().__init__(agent, containers)
        self._volumes, self._row, self._folder = volumes, row, row.folder
        self._is_stale = self._has_data = False
        self._server: Server | None = None
        self._kept: DataFolder | None = None
        """The data whose `wal_keep_size` follows the archive; None while the node leaves it."""
        self._turn = asyncio.Lock()

    def take(self, row: ArchivedVolume) -> None:
        """Use the row of an order, unless this node has reported since the order was written."""
        if row.round >= self._row.round or self._is_stale:
            self._row, self._folder, self._is_stale = row, row.folder, False

    # --- the server -------------------------------------------------------------------------------

    def _task(self) -> tuple[TaskRecord, TaskSpec] | None:
        """Return the running task of PostgreSQL on the volume. Others may use the same image."""
        me, found = self._agent.identity, []
        for record in self._agent.records.values():
            own = record.assignment
            if record.runs and own is not None and database_of(own.spec) == POSTGRES:
                spec = filled(own, me.node_id, me.name).spec
                written = (path_of(x) or x.source for x in spec.mounts if not x.read_only)
                if self._row.volume in written:
                    found.append((record, spec))
        return min(
            found, key=lambda pair: (has_other_command(pair[1]), pair[0].told_at_ms), default=None
        )

    def _runs(self) -> bool:
        return self._task() is not None

    def _container(self) -> str:
        if (task := self._task()) is None or task[0].held is None:
            raise Unavailable("PostgreSQL does not run")
        return task[0].held.runtime_id

    async def _data(self) -> DataFolder:
        volume = await self._volumes.folder_of(self._row.volume)
        return DataFolder(await self._do(volume.resolve), self._folder or ".")

    @asynccontextmanager
    async def _session(self, *, is_sender: bool = True) -> AsyncIterator[Psql]:
        place = self._container(), await self._data()
        async with session(self._containers, *place, is_sender=is_sender) as psql:
            yield psql

    async def _ask(self, statements: str) -> Any:
        """Ask as a WAL sender, for which clients leave a connection. A server may allow none."""
        try:
            async with self._session() as psql:
                return await psql.ask(statements)
        except Unavailable:
            async with self._session(is_sender=False) as psql:
                return await psql.ask(statements)

    async def server(self) -> Server | None:
        """Return the server that `prepare` has found; None if no task ran."""
        return self._server and await self._with_strangers(self._server)

    async def prepare(self) -> bool:
        """Let the server keep its WAL. If it cannot be archived, record why, and return False."""
        self._server, self._has_data = None, False
        if (task := self._task()) is None:
            if not self.archive.line:
                raise Unavailable("PostgreSQL does not run")
            return True
        try:
            data = await self._locate(task[1])
        except Conflict as error:
            return await self._refuse(error.message)
        facts = await self._facts(data)
        if facts["sets_kept"] and await self._do(_kept_mb, data):
            await self.release()
            raise Unavailable("PostgreSQL returns to its own `wal_keep_size`")
        if obstacle := next(obstacles_in(facts), ""):
            return await self._refuse(obstacle)
        self._kept = None if facts["sets_kept"] else data
        await self.keep_wal()
        self._server = await self._do(_server_of, data, task[1], facts["carried"])
        return True

    async def _locate(self, spec: TaskSpec) -> DataFolder:
        """Return the task's `PGDATA`. Raises `Conflict` if its layout cannot be archived."""
        if (found := await self._containers.running(self._container())) is None:
            raise Unavailable("PostgreSQL does not run")
        self._folder = folder_in(self._row.volume, spec, found["Config"])
        data = await self._data()
        if not (version := await self._do(data.read, "PG_VERSION")):
            raise Unavailable("PGDATA has no database")
        self._has_data = True
        await self._do(_check_layout, data, version.decode(errors="replace").strip())
        return data

    async def _facts(self, data: DataFolder) -> Any:
        try:
            return await self._ask(ARCHIVE_FACTS)
        except Unavailable as error:
            # A server that is ready and refuses the node will not change its mind by itself.
            if self.archive.line and self._runs() and await self._do(data.listener) is not None:
                raise Conflict(error.message) from error
            raise

    # --- the WAL that the server keeps ------------------------------------------------------------

    async def keep_wal(self) -> None:
        """Let the server keep the WAL that the archive lacks, as far as its disk allows."""
        async with self._turn:
            if not self._runs():
                self._kept = None
            if (data := self._kept) is None:
                return
            if wanted_mb := await self._do(change_of_kept, data, self.archive):
                await self._alter(f"set wal_keep_size = '{wanted_mb:#x}'")

    async def release(self) -> None:
        """Remove the node's setting from the data."""
        async with self._turn:
            self._kept = None
            try:
                if not await self._do(_kept_mb, data := await self._data()):
                    return
            except NotFound, Conflict, PermissionError, NotADirectoryError:
                return  # the volume is gone, or the node could never read it
            if self._runs() and await self._do(data.listener) is not None:
                await self._alter("reset wal_keep_size")
            else:
                await self._do(lambda: data.write(AUTO_FILE, without_kept(data.read(AUTO_FILE))))

    async def _alter(self, change: str) -> None:
        await self._ask(f"alter system {change}; select to_jsonb(pg_reload_conf())")

    # --- the archive ------------------------------------------------------------------------------

    @property
    def archive(self) -> Archive:
        """Return the state of the archive."""
        return self._row.archive

    async def fill_batch(self, batch: Path, start: int, mark: Mark) -> int:
        """Add WAL to the batch. Raises `NotFound` also if it does not continue the archive."""
        seal = self._row.seal if start == self.archive.position else ""
        if seal and seal != await self._do(seal_at, await self._data(), start):
            raise NotFound("PostgreSQL's WAL does not continue the archive")
        return await super().fill_batch(batch, start, mark)

    async def report(self, archive: Archive) -> None:
        """Record the state of the archive. Before its first line, a failure is an obstacle."""
        if not archive.line:
            await self._refuse(archive.failure)
            return
        seal = self._row.seal
        if (archive.line, archive.position) != (self.archive.line, self.archive.position):
            seal = await self._do(seal_at, await self._data(), archive.position)
        await self._record(evolve(self._row, archive=archive, seal=seal, obstacle=""))

    async def note_wait(self, error: MeshswarmError) -> None:
        """Record why no line has begun. A service may also use the image only for its clients."""
        if self._has_data and not self.archive.line:
            await self._record(evolve(self._row, obstacle=error.message))

    async def _refuse(self, obstacle: str) -> bool:
        await self.release()
        await self._record(evolve(self._row, archive=Archive(), seal="", obstacle=obstacle))
        return False

    async def _record(self, row: ArchivedVolume) -> None:
        if (row := evolve(row, folder=self._folder)) == self._row:
            return
        self._is_stale = True  # until the managers have answered
        try:
            await self._agent.session.propose(
                RecordArchive(node_id=self._agent.identity.node_id, row=row)
            )
        except Conflict as error:
            raise Unavailable(error.message) from error
        self._row, self._is_stale = evolve(row, round=row.round + 1), False


def obstacles_in(facts: Mapping[str, Any]) -> Iterator[str]:
    """Yield why a server with this answer to `ARCHIVE_FACTS` cannot be archived."""
    if facts["is_standby"]:
        yield "it is itself the standby of another server"
    if facts["carried"]["wal_level"] == "minimal":
        yield "`wal_level` is minimal, but must be replica"
    if facts["senders"] < 2:  # one makes a base while the other ships
        yield f"`max_wal_senders` is {facts['senders']}, but must be at least 2"
    if facts["sets_kept"] and facts["kept_mb"] < LEAST_KEPT_BYTES >> 20:
        yield f"its own `wal_keep_size` is below {LEAST_KEPT_BYTES >> 20}MB"
    if not (facts["sets_kept"] or facts["may_alter"]):
        yield "`allow_alter_system` is off, and `wal_keep_size` is not set"


def without_kept(settings: bytes | None) -> bytes:
    """Return the content of `postgresql.auto.conf` without the node's setting."""
    return _KEPT.sub(b"", settings or b"")


# --- files (all calls block) ----------------------------------------------------------------------


def _check_layout(data: DataFolder, version: str) -> None:
    if data.listener() is None:
        raise Unavailable("no server takes connections over TCP with the data in PGDATA")
    if not version.isdecimal() or int(version) < OLDEST:
        raise Conflict(f"it runs PostgreSQL {version:.10}, but needs {OLDEST} or later")
    if data.names("pg_tblspc"):
        raise Conflict(TABLESPACES)
    if not data.names("pg_wal"):
        raise Conflict("it keeps its WAL in a separate folder")


def _server_of(data: DataFolder, spec: TaskSpec, settings: Mapping[str, object]) -> Server:
    files, (uid, gid) = data.configuration(), data.owner()
    return Server(
        image=images_needed(spec)[0],
        folder=data.folder,
        uid=uid,
        gid=gid,
        system=data.control().system,
        settings={name: str(value)[:1_000] for name, value in settings.items()},
        files=digest_of({**files, AUTO_FILE: without_kept(files.get(AUTO_FILE))}),
    )


def _kept_mb(data: DataFolder) -> int:
    found = _KEPT.search(data.read(AUTO_FILE) or b"")
    return int(found[1], 16) if found else 0


def change_of_kept(data: DataFolder, archive: Archive) -> int:
    """Return the megabytes of WAL that the server should keep from now on; 0 for no change."""
    if re.search(rb"(?im)^\s*wal_keep_size\b", without_kept(data.read(AUTO_FILE))):
        return 0  # a user has just set it
    lag_bytes = _written(data) - archive.position if archive.line else 0
    wanted_mb = wal_to_keep(lag_bytes, data.wal_budget()) >> 20
    return 0 if wanted_mb == _kept_mb(data) else wanted_mb


def _written(data: DataFolder) -> int:
    """Return the end of the segment that was written last. Later ones are only prepared."""
    times, size = {}, data.segment_bytes()
    with data.opened("pg_wal") as folder, os.scandir(folder) as entries:
        for entry in (entry for entry in entries if SEGMENT.fullmatch(entry.name)):
            with suppress(FileNotFoundError):  # the server has recycled it
                times[entry.name] = entry.stat(follow_symlinks=False).st_mtime_ns
    return start_of(max(times, key=times.__getitem__), size) + size if times else 0
