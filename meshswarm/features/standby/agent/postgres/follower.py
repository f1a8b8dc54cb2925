"""Implement `Follower`: the container that replays the WAL into a standby's copy."""

import asyncio
import logging
import re
import time
from collections.abc import Sequence

from attrs import evolve

from meshswarm.agent.volumes import folders
from meshswarm.agent.volumes.data import translated
from meshswarm.errors import Conflict, Corrupt, MeshswarmError, Unavailable
from meshswarm.features.standby.agent.postgres import containers as own
from meshswarm.features.standby.agent.postgres.containers import (
    LASTING,
    SETTINGS,
    VOLUME,
    Containers,
)
from meshswarm.features.standby.agent.postgres.data_folder import (
    IN_PRODUCTION,
    SHUT_DOWN,
    DataFolder,
    lsn_of,
    start_of,
)
from meshswarm.features.standby.agent.postgres.folders import Folders
from meshswarm.features.standby.agent.postgres.psql import ROLE
from meshswarm.features.standby.agent.streams.servers import copy_name
from meshswarm.features.standby.synchrony import link_name, wal_to_keep
from meshswarm.formats import codec
from meshswarm.ids import NodeId, digest_id
from meshswarm.model.postgres import HELP, Server, Source
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.wal import Archive
from meshswarm.store.assignments import Assignment

log = logging.getLogger(__name__)

UNLINKED_S = 10.0
"""How long the server may take to connect before errors in its log are reported."""

CRASHES = 3
"""After this many failures of its server in a row, the copy is made anew."""

WHERE = "its PostgreSQL"

_HOPELESS = re.compile(
    r"could not receive data from WAL stream:.*[0-9A-F]{24}|could not start WAL streaming"
    r"|forked off|system identifier differs|is behind recovery timeline"
)

_FOLLOWING = {
    "wal_receiver_status_interval": "1s",
    "wal_receiver_timeout": "10s",
    "wal_retrieve_retry_interval": "500ms",
}

SILENT_COPY_S = 30
"""When the primary gives up a copy that takes no data. TCP alone would try for 15 minutes, and each
`DROP DATABASE` waits for the sender meanwhile."""


class CopyServer:
    """The `Follower` of one volume group."""

    def __init__(self, me: NodeId, containers: Containers, pool: Folders, group_id: str) -> None:
        self._me, self._containers, self._pool, self._group_id = me, containers, pool, group_id
        self._do, self._name = containers.calls.finish, f"meshswarm-standby-{group_id}-{me}"
        self._copy, self._incoming = (
            pool.folder(group_id, "copy"),
            pool.folder(group_id, "incoming"),
        )
        self._turn = asyncio.Lock()
        self.files = self._purpose = ""
        self._is_reload_due = True
        self._linked_s, self._crashes = time.monotonic(), 0

    async def stop(self) -> None:
        """End the server."""
        self._purpose = self.files = ""
        with translated(WHERE):
            await self._containers.remove(self._name)

    async def received_bytes(self) -> int:
        """Return how much of a new copy has arrived."""
        path = self._incoming.path
        return await self._do(lambda: folders.size_of(path) if path.exists() else 0)

    # --- getting a copy ---------------------------------------------------------------------------

    async def demote(self, name: str) -> None:
        """Turn the live data into the copy `name`, if its server has shut down cleanly."""
        live = self._pool.folder(self._group_id, "live")

        def prepare() -> bool:
            try:
                server, control = live.server(), live.data().control()
            except FileNotFoundError:
                return False
            if (control.system, control.state) != (server.system, SHUT_DOWN):
                return False
            live.save_files(live.data().configuration())
            live.save("name", name.encode())
            return True

        with translated(WHERE):
            await self._pool.hide(self._group_id)
            if await self._do(prepare):
                await self._pool.give_up(self._copy, successor=live)

    async def inherit(self, row: VolumeGroup, source: Source) -> bool:
        """Reuse a demoted copy for the row's revision, if the source has all of the copy's WAL."""
        with translated(WHERE):
            control = await self._do(lambda: self._copy.data().control())
            is_same = (control.system, control.state) == (source.server.system, SHUT_DOWN)
            if not is_same or control.checkpoint >= dict(source.forks).get(control.timeline, 0):
                return False
            await self._do(self._copy.save, "name", copy_name(row).encode())
            return True

    async def copy(self, row: VolumeGroup, source: Source) -> None:
        """Make a new copy. Keep the old copy meanwhile, unless the disk runs out of space."""
        server, incoming, containers = source.server, self._incoming, self._containers
        address = f"{self._address(row, source)} options=-ctcp_user_timeout={SILENT_COPY_S}s"
        argv = (
            *("pg_basebackup", f"--pgdata={VOLUME}/{server.folder}", "--checkpoint=fast"),
            "--no-slot",  # with a slot, a slow copy would fill the primary's disk
            *("--no-manifest", "--no-password", f"--dbname={address}"),
        )
        log.info("group=%s gets a new copy", row.id)
        async with self._pool.used(creates=True):
            await containers.sweep()
            await self._pool.discard(incoming.path)
            try:
                await self._do(incoming.create_volume, row.names[0], source.labels, server)
                await self._free_space(server)
                await self._fetch(row, source, argv)
                await self._add_earlier_wal(row, source, address)
                await self._do(lambda: incoming.save_files(incoming.data().configuration()))
                await self._do(incoming.save, "name", copy_name(row).encode())
                await self._pool.give_up(self._copy, server.system, successor=incoming)
            finally:
                await self._pool.discard(incoming.path)
        self._crashes = 0

    async def _fetch(self, row: VolumeGroup, source: Source, argv: Sequence[str]) -> None:
        """Run a client of the primary that writes to the new copy."""
        server, containers = source.server, self._containers
        mounts = {VOLUME: self._incoming.path / "volumes" / row.names[0]}
        config = await containers.config(server.image, server.user, argv, mounts)
        config["Env"] = [f"PGPASSWORD={source.password}"]
        async with containers.passing(config, self._place(row, source)) as name:
            while await containers.running(name):
                await self._free_space(server)
                await asyncio.sleep(5 * own.LOOK_S)
            await containers.ended(name)

    async def _add_earlier_wal(self, row: VolumeGroup, source: Source, address: str) -> None:
        """Fetch the WAL that the archive lacks. The new copy is complete without it."""
        data, spare_bytes = await self._do(
            lambda: (self._incoming.data(), self._pool.spare_bytes())
        )
        lacking = await self._do(lacking_wal, data, row.stream.archive, source)
        if not 0 < len(lacking) <= min(MOST_BYTES, spare_bytes // 4):
            return
        argv = await self._do(command, data, row.stream.archive, lacking, address)
        try:
            await self._fetch(row, source, argv)
        except MeshswarmError as error:  # as after a long copy, when that WAL is archived and gone
            log.info("group=%s gets no WAL from before its copy: %s", row.id, error.message)
        await self._do(data.remove, f"pg_wal/{FOLDER}")

    async def _free_space(self, server: Server) -> None:
        if await self._do(self._pool.spare_bytes) < 0:
            await self._pool.give_up(self._copy, server.system)
            await self._pool.require_space("the copy", 0)

    async def note(self, source: Source) -> None:
        """Store the primary's image and configuration files."""
        async with self._turn:
            with translated(WHERE):
                known = await self._do(self._copy.server)
                if (known.system, known.folder) != (source.server.system, source.server.folder):
                    raise Corrupt("the primary has another database now")
                if known.image != source.server.image:  # a takeover must not need a pull
                    await self._containers.image_of(source.server.image)
                await self._do(self._copy.save, "server", codec.encode(source.server))
                if source.files is not None:
                    await self._do(self._copy.save_files, source.files)
                    self.files = source.server.files

    # --- following --------------------------------------------------------------------------------

    def _place(self, row: VolumeGroup, source: Source) -> Assignment:
        """Return a task like the primary's that has only this standby's address."""
        assert source.task is not None, "only a running server is followed"
        name = row.stream.network
        uses = tuple(evolve(use, endpoint={}) for use in source.networks if use.name == name)
        task = evolve(source.task, addresses={name: row.stream.addresses[self._me]})
        return Assignment(task=task, spec=evolve(source.server.image.spec, networks=uses))

    def _address(self, row: VolumeGroup, source: Source) -> str:
        host = source.task.addresses.get(row.stream.network) if source.task else None
        if host is None or self._me not in row.stream.addresses:
            raise Conflict("it has no network across hosts with the database", hint=HELP)
        timeouts = "connect_timeout=10 tcp_user_timeout=10000 keepalives_idle=5"
        return f"host={host} port={source.port} user={ROLE} {timeouts}"

    async def follow(self, row: VolumeGroup, source: Source) -> None:
        """Let the server run and receive WAL."""
        archive, primary = row.stream.archive, ""
        if source.task is not None:
            primary = f"{self._address(row, source)} password={source.password} "
            primary += f"application_name={link_name(row, self._me)} "
            primary += "options=-cwal_sender_timeout=10s"
        with translated(WHERE):
            lag_bytes = source.position - archive.position if archive.line else 0
            self._is_reload_due |= await self._do(self._configure, primary, lag_bytes)
            if source.task is not None:
                await self._keep_running(self._place(row, source), source)
            if self._is_reload_due:
                await self._containers.signal(self._name, "SIGHUP")
                self._is_reload_due = source.task is not None and not source.is_linked
            if source.is_linked or source.task is None:
                self._linked_s = time.monotonic()
                self._crashes = 0 if row.stream.sync == self._me else self._crashes
            elif time.monotonic() > self._linked_s + UNLINKED_S:
                output = await self._containers.output(self._name)
                output = output.rpartition("started streaming WAL")[2]
                if found := _HOPELESS.search(output):
                    raise Corrupt(f"it cannot catch up: {own.complaint_in(found[0])}")
                if "FATAL" in output:  # otherwise it replays local WAL, or streams already
                    raise Unavailable(own.complaint_in(output))

    def _configure(self, primary: str, lag_bytes: int | None) -> bool:
        """Write the settings. The copy keeps the WAL that it would archive as the primary."""
        kept = f"{wal_to_keep(lag_bytes, self._copy.data().wal_budget()) >> 20}MB"
        settings = {**_FOLLOWING, "primary_conninfo": primary, "wal_keep_size": kept}
        return own.write_replaying(self._copy.path / "settings", self._copy.server(), settings)

    async def _keep_running(self, place: Assignment, source: Source) -> None:
        server, containers = evolve(source.server, files=""), self._containers
        purpose = digest_id(
            *map(codec.encode, (server, place.spec)), *place.task.addresses.values()
        )
        if source.is_linked and purpose == self._purpose:
            return
        found = await containers.calls.run(containers.engine.inspect, self._name)
        is_same = found is not None and found["Config"]["Labels"].get(LASTING) == purpose
        if found is None or not (is_same and found["State"]["Running"]):
            self._crashes += bool(found and is_same and found["State"]["ExitCode"] == 1)
            if found and self._crashes >= CRASHES:
                raise Corrupt(f"it fails: {own.complaint_in(await containers.output(self._name))}")
            await self._start(server, purpose, place)
        self._purpose = purpose

    async def _start(self, server: Server, purpose: str, place: Assignment | None) -> None:
        data, containers = await self._do(self._copy.data), self._containers
        mounts = {VOLUME: data.volume, SETTINGS: self._copy.path / "settings"}
        config = await containers.config(server.image, server.user, own.replaying(server), mounts)
        config["Labels"][LASTING] = purpose
        await containers.remove(self._name)
        await self._do(data.prepare_recovery, "standby.signal")
        await containers.start(self._name, config, place)
        self._linked_s = time.monotonic()

    async def promote(self) -> None:
        """Replay all WAL that the copy has, begin a new timeline, and shut the server down."""
        containers = self._containers
        if not await containers.running(self._name):
            await self._do(self._configure, "", None)
            await self._start(await self._do(self._copy.server), "promotion", None)
        await finish_recovery(containers, self._name, await self._do(self._copy.data))
        await self.stop()
        await self._do(self._copy.make_plain)


async def finish_recovery(containers: Containers, name: str, data: DataFolder) -> None:
    """Wait until a server has left recovery, and shut it down. A standby is told to leave it."""
    do, pause_s = containers.calls.finish, own.LOOK_S
    while await containers.running(name):
        signals = {"standby.signal", "recovery.signal"}.intersection(await do(data.names))
        if not signals and (await do(data.control)).state == IN_PRODUCTION:
            await containers.signal(name, "SIGINT")
            break
        if "standby.signal" in signals:  # a server that is starting deletes the request
            await do(data.write, "promote", b"")
            await containers.signal(name, "SIGUSR1")
        await asyncio.sleep(pause_s := min(1.0, 1.1 * pause_s))
    output = await containers.ended(name)
    if (await do(data.control)).state != SHUT_DOWN:
        raise Conflict(f"PostgreSQL has not finished its recovery: {own.complaint_in(output)}")
    await do(data.trim_history)


# --- the WAL that the archive still lacks ---------------------------------------------------------
# `pg_basebackup` brings only the WAL from its own start on. A new copy also gets the earlier WAL,
# so that a takeover leaves no gap.

MOST_BYTES = 1 << 30
"""If more WAL is lacking, none is fetched: the database has no synchronous copy meanwhile."""

FOLDER = "earlier"
"""The folder in `pg_wal` in which the segments arrive."""

_FETCH = f"""
set -e
cd "$0/pg_wal"
mkdir {FOLDER}
: > "{FOLDER}/$1.partial"
pg_receivewal --directory={FOLDER} --endpos="$2" --no-loop --no-password --dbname="$3"
for one in {FOLDER}/????????????????????????; do
    name=$(basename "$one")
    [ -e "$name" ] || (: > "archive_status/$name.done"; mv "$one" .)
done
"""
"""`pg_receivewal` begins with the unfinished segment that it finds. The files `.done` keep a user's
own `archive_command` from saving a segment twice."""


def lacking_wal(data: DataFolder, archive: Archive, source: Source) -> range:
    """Return the positions that neither the archive nor the new copy has. The call blocks."""
    if not archive.line or archive.system != source.server.system:
        return range(0)
    size = data.segment_bytes()
    # The former primary may have archived WAL that its standby never got.
    start = min(archive.position, dict(source.forks).get(archive.timeline, archive.position))
    return range(
        start, min(start_of(name, size) for name in data.names("pg_wal") if len(name) == 24)
    )


def command(data: DataFolder, archive: Archive, wanted: range, address: str) -> tuple[str, ...]:
    """Return the command that adds the segments with these positions. The call blocks."""
    high, low = divmod(wanted.start, 1 << 32)
    first = f"{archive.timeline:08X}{high:08X}{low // data.segment_bytes():08X}"
    return "sh", "-c", _FETCH, f"{VOLUME}/{data.folder}", first, lsn_of(wanted.stop), address
