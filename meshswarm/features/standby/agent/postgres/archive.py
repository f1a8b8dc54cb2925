"""Give backups the WAL and the base of a streamed database, and replay WAL for restores."""

import asyncio
import re
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path

from attrs import evolve

from meshswarm.agent.agent import Agent
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.volumes import folders
from meshswarm.errors import Conflict, Corrupt, NotFound, Unavailable
from meshswarm.features.standby.agent.postgres import containers as own
from meshswarm.features.standby.agent.postgres.data_folder import (
    HISTORY,
    DataFolder,
    lsn_of,
    position_of,
)
from meshswarm.features.standby.agent.postgres.follower import finish_recovery
from meshswarm.features.standby.agent.postgres.psql import COMMITS, START_BASE, STOP_BASE
from meshswarm.features.standby.agent.postgres.servers import PostgresServers
from meshswarm.model.postgres import HELP, Goal, Mark, Recovery, Server
from meshswarm.model.registry import NeededImage
from meshswarm.model.standby import VolumeGroup
from meshswarm.model.task import Reason
from meshswarm.model.wal import Archive
from meshswarm.store.topics.standby import ReportArchive

BATCH_BYTES = 256 << 20
"""How much WAL one snapshot has at most, unless a single segment is larger."""

WAL = "/meshswarm/wal"

_SEGMENT = re.compile(r"[0-9A-F]{24}")

_LAST_COMMIT = """
cd "$0"
for one in ????????????????????????; do ln -sf "$0/$one" "/dev/shm/00000001${one#????????}"; done
{ TZ=UTC pg_waldump -p /dev/shm -r Transaction -s "$1" -e "$2" || echo failed; } |
awk -v limit="$3" '
    /^failed/ { exit 1 }
    /desc: COMMIT/ && match($0, /[0-9]+-[0-9]+-[0-9]+ [0-9:.]+/) {
        if (substr($0, RSTART, RLENGTH) > limit) exit
        last = $0
    }
    END { sub(/.* lsn: /, "", last); sub(/,.*/, "", last); print "last=" last }'
"""
"""`pg_waldump` reads one timeline, so the newest file of each segment is linked as timeline 1."""


class PostgresDatabases:
    """The streamed databases that this node owns, as the feature `backup` uses them."""

    def __init__(
        self, agent: Agent, servers: PostgresServers, rows: Callable[[], Mapping[str, VolumeGroup]]
    ) -> None:
        self._agent, self._servers, self._rows = agent, servers, rows
        self._containers, self._pool = servers.containers, servers.pool
        self._do = servers.containers.calls.finish

    def row_of(self, volume: str) -> VolumeGroup:
        """Return the group of a volume. Raises `Unavailable` unless this node serves it."""
        for row in self._rows().values():
            is_own = row.primary == self._agent.identity.node_id and row.policy.streams
            if is_own and row.names == (volume,) and row.is_ready and row.takeover is None:
                return row
        raise Unavailable(f"{volume} is being moved or set up")

    async def report(self, row: VolumeGroup, archive: Archive) -> None:
        """Record the state of the archive, and wait until `row_of` shows it."""
        report = ReportArchive(
            id=row.id, node_id=row.primary, revision=row.revision, archive=archive
        )
        try:
            await self._agent.session.propose(report)
        except Conflict as error:
            raise Unavailable(error.message) from error
        for _ in range(100):
            if self.row_of(row.names[0]).stream.archive == archive:
                return
            await asyncio.sleep(0.1)
        raise Unavailable("the managers have not confirmed the state of the archive")

    async def server_of(self, row: VolumeGroup) -> Server | None:
        """Return the server that runs on the volume group; None if no task runs."""
        primary = self._servers.primary(row.id)
        if not primary.runs(row):
            return None
        if (source := await primary.source(row)) is None or source.task is None:
            raise Unavailable("PostgreSQL takes no connections yet")
        data = await self._do(self._pool.folder(row.id, "live").data)
        if await self._do(data.names, "pg_tblspc"):
            raise Conflict("it has tablespaces, which backups cannot save", hint=HELP)
        # Only a new base has the changes of files that the WAL does not carry.
        is_pure = not await self._do(data.stranger)
        return source.server if is_pure else evolve(source.server, files=secrets.token_hex(8))

    async def commits(self, row: VolumeGroup) -> str:
        """Return a text that changes with each commit."""
        primary = self._servers.primary(row.id)
        if not primary.runs(row):
            return str(await self._do(lambda: self._pool.folder(row.id, "live").data().control()))
        async with primary.session(is_sender=True) as psql:
            return str(await psql.ask(COMMITS))

    async def mark(self, row: VolumeGroup) -> Mark:
        """Return a position after all confirmed commits."""
        return await self._servers.primary(row.id).mark("meshswarm")

    def batch_of(self, row: VolumeGroup) -> Path:
        """Return the folder for the WAL that is being sent."""
        return self._pool.folder(row.id, "wal").path

    async def fill_batch(self, row: VolumeGroup, start: int, mark: Mark) -> int:
        """Add the WAL from `start` on to the batch. Return the position that the batch reaches."""
        data = await self._do(self._pool.folder(row.id, "live").data)
        return await self._do(copy_wal, data, self.batch_of(row), start, mark)

    @asynccontextmanager
    async def basing(
        self, row: VolumeGroup
    ) -> AsyncIterator[tuple[Path, int, Callable[[], Awaitable[str]]]]:
        """Yield the volume's folder, the start of its WAL, and the call that ends the base."""
        data = await self._do(self._pool.folder(row.id, "live").data)
        is_oldest = (await self._do(data.read, "PG_VERSION") or b"").strip() == b"14"
        async with self._servers.primary(row.id).session(is_sender=True) as psql:

            async def stop() -> str:
                return str(await psql.ask(STOP_BASE[is_oldest], None))[:1_000]

            yield data.volume, int(await psql.ask(START_BASE[is_oldest], None)), stop

    async def obtainable(self, server: Server, other: NeededImage | None) -> Server:
        """Return the server. If this node cannot get the server's image, use `other` instead."""
        try:
            await self._containers.image_of(server.image)
        except RuntimeFailure as failure:
            if other is None or failure.reason is Reason.RUNTIME_UNAVAILABLE:
                raise
            return evolve(server, image=other)
        return server

    async def replay(
        self, volume: Path, wal: Path, recovery: Recovery, goal: Goal, end: int
    ) -> None:
        """Turn a base into a database that has shut down at the goal. The WAL must reach `end`."""
        data = DataFolder(volume, recovery.server.folder)
        files = await self._do(data.configuration)
        await self._do(data.write, "backup_label", recovery.label.encode())
        await self._do(data.prepare_recovery, "recovery.signal")
        position = goal.position
        if goal.at_ms and not position:
            position = await self._position_at(wal, recovery, goal.at_ms, end)
        target = {"recovery_target_lsn": lsn_of(position), "recovery_target_inclusive": "off"}
        await self._recover(data, wal, recovery.server, target if position else {})
        # A full batch ends at a segment boundary, which may lie within a record.
        least = end if end % (size := await self._do(data.segment_bytes)) else end - size
        if not position and (await self._do(data.forks))[-1][1] < least:
            raise Corrupt("PostgreSQL could not replay all of the archived WAL")
        await self._do(data.configure, files)
        await self._do(data.remove, "backup_label.old")

    async def _position_at(self, wal: Path, recovery: Recovery, at_ms: int, end: int) -> int:
        """Return the position just after the last commit up to this time.

        `recovery_target_time` would replay everything before the next commit. If that commits a
        `DROP DATABASE`, the files are gone by then.
        """
        if end <= recovery.position:
            return recovery.position
        at, server = datetime.fromtimestamp(at_ms // 1_000, UTC), recovery.server
        limits = lsn_of(recovery.position), lsn_of(end), f"{at:%F %T}.{at_ms % 1_000:03}999"
        argv, containers = ("sh", "-c", _LAST_COMMIT, WAL, *limits), self._containers
        config = await containers.config(server.image, server.user, argv, {WAL: wal})
        async with containers.passing(config) as name:
            found = re.search(r"last=(\w+/\w+)", await containers.ended(name))
        return position_of(found[1]) + 1 if found else recovery.position

    async def _recover(
        self, data: DataFolder, wal: Path, server: Server, target: Mapping[str, str]
    ) -> None:
        containers, place = self._containers, wal / "settings"
        settings = {"restore_command": f"cp {WAL}/%f %p 2>&-", "recovery_target_action": "promote"}
        await self._do(own.write_replaying, place, server, {**settings, **target})
        mounts = {own.VOLUME: data.volume, own.SETTINGS: place, WAL: wal}
        config = await containers.config(server.image, server.user, own.replaying(server), mounts)
        async with containers.passing(config) as name:
            await finish_recovery(containers, name, data)

    async def stage_snapshot(
        self, row: VolumeGroup, name: str, volume: Path, server: Server
    ) -> None:
        """Copy a replayed database into the pool, so that the volume group can return to it."""
        pool, (own_name,) = self._pool, row.names
        if all(snapshot.name != name for snapshot in row.kept):
            raise NotFound(f"{row.title} no longer has that snapshot")
        new, target = pool.folder(row.id, f"{name}.new"), pool.folder(row.id, name).path
        for path in (new.path, target):
            await pool.discard(path)
        await pool.require_space("the snapshot", await self._do(folders.size_of, volume))
        labels = await self._do(pool.folder(row.id, "live").labels)
        await self._do(new.create_volume, own_name, labels, server)
        await self._do(folders.copy, volume, new.path / "volumes" / own_name)
        await self._do(new.move, target)


def copy_wal(data: DataFolder, batch: Path, start: int, mark: Mark) -> int:
    """Copy the segments from `start` to the mark, or until the batch is full. The call blocks.

    Return the position that the batch has reached. Raises `NotFound` if a segment is gone.
    """
    names, size = data.names("pg_wal"), data.segment_bytes()
    # The segment in which a timeline begins also has the end of the former one.
    newest = {name[8:]: name for name in names if _SEGMENT.fullmatch(name)}
    batch.mkdir(exist_ok=True)
    for name in filter(HISTORY.fullmatch, names):
        (batch / name).write_bytes(data.read(f"pg_wal/{name}") or b"")
    for at in range(start - start % size, mark.flushed, size):
        name = newest.get(f"{at >> 32:08X}{at % (1 << 32) // size:08X}", "missing")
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
