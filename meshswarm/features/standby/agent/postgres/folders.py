"""Keep the folders of streamed volume groups. This pool needs no special file system.

A group has `sets/ID/live` on its primary, and `sets/ID/copy` on a standby. Each is built elsewhere,
and then renamed. Calls raise `OSError`, `RuntimeFailure` or `MeshswarmError`.
"""

import json
import os
import secrets
import shutil
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from attrs import frozen

from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.agent.volumes.data import translated
from meshswarm.errors import Conflict
from meshswarm.features.standby.agent.pools import system
from meshswarm.features.standby.agent.pools.health import PoolHealth
from meshswarm.features.standby.agent.pools.live_volumes import LiveVolume
from meshswarm.features.standby.agent.postgres.containers import Containers
from meshswarm.features.standby.agent.postgres.data_folder import DataFolder
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file, sync_folder
from meshswarm.model.postgres import HELP, Server


class Folders:
    """The pool of a node for the volume groups that PostgreSQL streams."""

    def __init__(self, settings: AgentSettings, me: AgentIdentity, containers: Containers) -> None:
        self._settings, self._containers, self._do = settings, containers, containers.calls.finish
        self.root = Path(settings.volume_pool_dir, f"{me.cluster_id}-{me.node_id}-postgres", "pool")
        self._where = f"the volume pool of {me.name}"
        self.health = PoolHealth()
        self.half_deleted: list[Path] = []
        """The folders whose deletion has failed or was cancelled."""

    @asynccontextmanager
    async def used(self, *, creates: bool = False) -> AsyncIterator[None]:
        """Translate the errors of the block."""
        with translated(self._where):
            if creates:
                await self._do(lambda: self.root.parent.mkdir(0o700, parents=True, exist_ok=True))
            yield

    def folder(self, group_id: str, name: str) -> GroupFolder:
        """Return one of a volume group's folders."""
        return GroupFolder(self.root / "sets" / group_id / name)

    def volume(self, group_id: str, name: str) -> LiveVolume:
        """Return a volume of the live data."""
        live = self.folder(group_id, "live").path
        return LiveVolume(self._containers.engine, self._containers.calls, live, name)

    async def hide(self, group_id: str) -> None:
        """Remove the engine's volume that shows the live data. Raises while a task uses it."""
        for volume in await self._do(self.folder(group_id, "live").volumes):
            await self._do(self.volume(group_id, volume.name).hide)

    def spare_bytes(self) -> int:
        """Return how many bytes fit before the disk is low. The call blocks."""
        disk = shutil.disk_usage(next(parent for parent in self.root.parents if parent.exists()))
        share = disk.total * self._settings.low_disk_percent // 100
        return disk.free - min(self._settings.low_disk_bytes, share)

    async def require_space(self, what: str, more_bytes: int) -> None:
        """Raise `Conflict` unless the bytes fit."""
        if await self._do(self.spare_bytes) < more_bytes:
            raise Conflict(
                f"{self._settings.volume_pool_dir} has no space for {what}",
                hint="free some space there; `meshswarm backup ls` lists the retained data",
            )

    @asynccontextmanager
    async def _trash(self) -> AsyncIterator[Path]:
        """Yield a free path, and then delete what the block has moved there."""
        trash = self.root / f"trash-{secrets.token_hex(8)}"
        try:
            yield trash
            if await self._do(trash.exists):
                await system.run("rm", "-rf", "--one-file-system", trash)
        except BaseException:  # also a cancellation would leave a complete database on the disk
            self.half_deleted.append(trash)
            raise

    async def discard(self, path: Path) -> None:
        """Delete a folder, if it exists. It disappears in one step."""
        if await self._do(path.exists):
            async with self._trash() as trash:
                await self._do(GroupFolder(path).move, trash)

    async def retain(self, folder: GroupFolder) -> None:
        """Retain a folder of a volume group as old data."""
        await self._do(self._move_to_retained, folder)

    def _move_to_retained(self, folder: GroupFolder) -> None:
        parts = folder.path.parent.name, folder.text("epoch") or 0, time.time_ns() // 10**6
        folder.move(self.root / "asides" / ".".join(map(str, parts)))

    async def give_up(
        self, copy: GroupFolder, system_id: int | None = None, successor: GroupFolder | None = None
    ) -> None:
        """Delete a copy. Retain it if it has files outside `PGDATA`, or another database.

        `successor` takes its place. A takeover that cancels this call finds one of the two there.
        """

        def is_unique() -> bool:
            if not copy.volumes():
                return False
            return bool(copy.data().stranger()) or system_id not in (None, copy.server().system)

        def replace(trash: Path) -> None:
            if is_unique():
                copy.make_plain()
                (copy.path / "epoch").unlink(missing_ok=True)
                self._move_to_retained(copy)
            elif copy.path.exists() and successor is not None:
                copy.path.rename(trash)  # a sync here would let a power cut take both copies
            elif copy.path.exists():
                copy.move(trash)
            try:
                if successor is not None:
                    successor.move(copy.path)
            except OSError:
                if trash.exists() and not copy.path.exists():
                    trash.rename(copy.path)
                raise

        async with self._trash() as trash:
            await self._do(replace, trash)

    def finish_replacing(self, group_id: str) -> None:
        """Put the new copy in place if a process was killed within `give_up`. The call blocks."""
        copy, incoming = self.folder(group_id, "copy"), self.folder(group_id, "incoming")
        if incoming.text("name") and not copy.path.exists():  # only a complete copy has a name
            incoming.move(copy.path)

    async def tend(self) -> None:
        """Note the health of the disk, while a volume group has data on it."""

        def probe() -> None:
            if not any(self.root.glob("sets/*")):
                self.health.forget()
                return
            disk = os.statvfs(self.root)
            is_read_only = bool(disk.f_flag & os.ST_RDONLY)
            self.health.note(disk.f_bavail * disk.f_frsize, 1 << 30, is_read_only=is_read_only)

        with self.health.calling(), self.health.syncing():
            await self._containers.calls.run(probe)


# --- the folder of one database: live data, a copy, or old data (all calls block) -----------------
# It has the layout of `live_volumes`, and these files beside that:
#
# - `folder`: the place of `PGDATA` within the volume
# - `server` and `files`: the `Server`, and in a copy the configuration files of the primary
# - `name`: the name of a copy
# - `login`: in live data, the standby's password


@frozen
class GroupFolder:
    """The folder `path`, which may not exist."""

    path: Path

    def create(self) -> None:
        """Create the folder and its layout, durably."""
        for name in ("volumes", "labels", "moving", "scratch"):
            (self.path / name).mkdir(parents=True, exist_ok=True)
        for folder in (self.path, *self.path.parents[:5]):
            sync_folder(folder)

    def create_volume(self, name: str, labels: Mapping[str, str], server: Server) -> None:
        """Create the folder with an empty `PGDATA`."""
        self.create()
        self.save(f"labels/{name}", json.dumps(dict(labels)).encode())
        self.save("folder", server.folder.encode())
        self.save("server", codec.encode(server))
        folder = self.path / "volumes"
        for part in (name, *Path(server.folder).parts):
            (folder := folder / part).mkdir(0o700)
            os.chown(folder, server.uid, server.gid)
            sync_folder(folder.parent)

    def text(self, name: str) -> str:
        """Return the content of one of its files; "" if it has no such file."""
        with suppress(FileNotFoundError):
            return (self.path / name).read_text(encoding="utf-8")
        return ""

    def save(self, name: str, data: bytes) -> None:
        """Write one of its files durably, unless it has this content."""
        path = self.path / name
        if not path.exists() or path.read_bytes() != data:
            replace_file(path, data)

    def move(self, target: Path) -> None:
        """Rename the folder durably."""
        target.parent.mkdir(exist_ok=True)
        self.path.rename(target)
        for folder in {target.parent, self.path.parent}:
            sync_folder(folder)

    def volumes(self) -> list[Path]:
        """Return the folder of its volume, if it has one."""
        return sorted(self.path.glob("volumes/*"))

    def labels(self) -> dict[str, str]:
        """Return the labels of its volume."""
        return dict(json.loads(self.text(f"labels/{self.data().volume.name}")))

    def data(self) -> DataFolder:
        """Return its `PGDATA`."""
        if not (volumes := self.volumes()):
            raise FileNotFoundError(f"{self.path} has no volume")
        return DataFolder(volumes[0], self.text("folder") or ".")

    def choose_folder(self, folder: str) -> None:
        """Note where a new task has `PGDATA`. Raises `Conflict` if the database is elsewhere."""
        data = self.data()
        if data.read("PG_VERSION") and not DataFolder(data.volume, folder).read("PG_VERSION"):
            said = f"its database is in {data.folder} of the volume, but it would start in {folder}"
            raise Conflict(said, hint=HELP)
        self.save("folder", folder.encode())

    def server(self) -> Server:
        """Return the server that has last run on the primary's data."""
        return codec.decode((self.path / "server").read_bytes(), Server, lenient=True)

    def save_files(self, files: Mapping[str, bytes]) -> None:
        """Store the primary's configuration files."""
        self.save("files", codec.encode(dict(files), dict[str, bytes]))

    def make_plain(self) -> None:
        """Turn a copy whose server has ended into data on which a task can start."""
        data = self.data()
        data.configure(codec.decode((self.path / "files").read_bytes(), dict[str, bytes]))
        for name in ("promote", "standby.signal"):
            data.remove(name)
