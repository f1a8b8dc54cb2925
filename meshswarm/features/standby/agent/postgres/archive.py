"""Give backups the databases of this node, and replay WAL for restores."""

import asyncio
import logging
import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from attrs import evolve

from meshswarm.agent.agent import Agent
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.volumes import folders
from meshswarm.agent.volumes.data import VolumeData, translated
from meshswarm.errors import Corrupt, MeshswarmError, NotFound, Unavailable
from meshswarm.features.standby.agent.postgres import containers as own
from meshswarm.features.standby.agent.postgres.data_folder import (
    AUTO_FILE,
    DataFolder,
    lsn_of,
    position_of,
)
from meshswarm.features.standby.agent.postgres.databases import StreamedDatabase
from meshswarm.features.standby.agent.postgres.follower import finish_recovery
from meshswarm.features.standby.agent.postgres.servers import PostgresServers
from meshswarm.features.standby.agent.postgres.unstreamed import UnstreamedDatabase, without_kept
from meshswarm.model.postgres import Goal, Recovery, Server
from meshswarm.model.registry import NeededImage
from meshswarm.model.task import Reason
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.wal import ArchivedVolume

log = logging.getLogger(__name__)

KEEP_S = 1.0
"""The time between two looks at how much WAL the servers must keep."""

WAL = "/meshswarm/wal"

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
    """The databases on this node, as the feature `backup` uses them."""

    def __init__(
        self,
        agent: Agent,
        servers: PostgresServers,
        rows: Callable[[], Mapping[str, VolumeGroup]],
        volumes: VolumeData,
    ) -> None:
        self._agent, self._servers, self._rows, self._volumes = agent, servers, rows, volumes
        self._containers, self._pool = servers.containers, servers.pool
        self._do = servers.containers.calls.finish
        self._unstreamed: dict[str, UnstreamedDatabase] = {}

    def database(
        self, volume: str, row: ArchivedVolume | None
    ) -> StreamedDatabase | UnstreamedDatabase:
        """Return the database in a volume. Without a `row` it is streamed."""
        if row is None:
            return StreamedDatabase(self._agent, self._servers, partial(self._group_of, volume))
        new = UnstreamedDatabase(self._agent, self._containers, self._volumes, row)
        (database := self._unstreamed.setdefault(volume, new)).take(row)
        return database

    async def release(self, row: ArchivedVolume) -> None:
        """Let the server of this volume keep no WAL for the archive."""
        new = UnstreamedDatabase(self._agent, self._containers, self._volumes, row)
        await self._unstreamed.pop(row.volume, new).release()

    async def run(self) -> None:
        """Let the servers keep the WAL that their archives lack, until cancelled."""
        while True:
            await asyncio.sleep(KEEP_S)
            for volume, database in list(self._unstreamed.items()):
                try:
                    with translated(volume):
                        await database.keep_wal()
                except MeshswarmError as error:  # the next shipment reports a lasting fault
                    log.debug("cannot adjust the WAL that PostgreSQL keeps: %s", error.message)

    def _group_of(self, volume: str) -> VolumeGroup:
        """Return the group of a volume. Raises `Unavailable` unless this node serves it."""
        for row in self._rows().values():
            is_own = row.primary == self._agent.identity.node_id and row.policy.streams
            if is_own and row.names == (volume,) and row.is_ready and row.takeover is None:
                return row
        raise Unavailable(f"{volume} is being moved or set up")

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
        if recovery.label:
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
        await self._do(data.configure, {**files, AUTO_FILE: without_kept(files.get(AUTO_FILE))})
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

    async def stage_snapshot(self, own_name: str, name: str, volume: Path, server: Server) -> None:
        """Copy a replayed database into the pool, so that its volume group can return to it."""
        pool, row = self._pool, self._group_of(own_name)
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
