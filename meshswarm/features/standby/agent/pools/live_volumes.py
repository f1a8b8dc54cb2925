"""Move volumes into and out of a volume group's live data, so that a kill loses nothing.

The subvolume has `volumes/NAME` with the data, `labels/NAME`, and a marker `moving/NAME`.

*Invariant:* `volumes/NAME` exists only while it has the volume's whole and latest data. A plain
volume of that name is removed or overwritten only while that folder and the marker both exist.
"""

import json
import logging
import re
import shutil
import subprocess
import time
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from meshswarm.agent.fence.processes import mounted_by_containers
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers.spec import PREFIX
from meshswarm.agent.runtimes.docker.engine.calls import Json
from meshswarm.agent.runtimes.docker.volumes.volume_engine import HELPER_LABEL, VolumeEngine
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.volumes import folders
from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.standby.agent.pools import system
from meshswarm.model.task import Reason

log = logging.getLogger(__name__)

LIVE_FOLDERS = ("volumes", "labels", "moving", "scratch")

Require = Callable[[str, int], Awaitable[None]]
"""Raises unless there is space for the named data with this many bytes."""


def is_of_group(volume: Json, group_id: str) -> bool:
    """Return whether the volume shows data of the group. Several nodes may share an engine."""
    folder = folders.in_group(volume)
    return folder is not None and folder.parents[2].name == group_id


def taken(name: str) -> Conflict:
    """Return the error for a volume that is in the way of a volume group."""
    return Conflict(
        f"the engine has another volume {name}, which is not part of the volume group",
        hint=f"if its data is not needed, run `docker volume rm {name}` on that node",
    )


class LiveVolume:
    """One volume of the live data in the subvolume `live`."""

    def __init__(self, engine: PoolEngine, calls: Calls, live: Path, name: str) -> None:
        self._engine, self._do, self._live, self._name = engine, calls.finish, live, name
        self._folder, self._labels = live / "volumes" / name, live / "labels" / name
        self._marker, self._scratch = live / "moving" / name, live / "scratch" / name

    def _look(self) -> tuple[Json | None, bool]:
        """Return the engine's volume of this name, and whether the live data has its folder."""
        return self._engine.volume(self._name), self._folder.is_dir()

    async def attach(
        self, labels: Mapping[str, str], require: Require, *, adopts: bool, must_exist: bool
    ) -> None:
        """Let the engine's volume show the folder. A new volume gets these labels."""
        found, has_folder = await self._do(self._look)
        if not has_folder:
            if found is not None and not is_of_group(found, self._live.parent.name):
                if not adopts or not folders.is_plain(found):
                    raise taken(self._name)
                await self._copy_in(found, require)
            elif must_exist:
                raise Conflict(
                    f"the data of the volume {self._name} is gone from this node",
                    hint=f"meshswarm volume restore {self._name} FILE; "
                    f"or, to start empty: meshswarm volume forget {self._name}",
                )
            else:
                await self._do(self._create, labels)
        await self._do(self._point)

    async def _copy_in(self, plain: Json, require: Require) -> None:
        source = Path(plain["Mountpoint"])
        await self._do(self._engine.ended_tasks, self._name)
        await self._clear_scratch()
        await require(f"the volume {self._name}", await self._do(folders.size_of, source))
        try:
            await self._copy(source, self._scratch)
        except OSError:
            await self._clear_scratch()
            raise
        await self._do(self._engine.check_unused, self._name)
        await self._do(self._publish, plain.get("Labels") or {})

    async def _copy(self, source: Path, target: Path) -> None:
        with system.opened(target.parent) as watched:
            # Without the second option, `cp` says nothing about attributes that it cannot set.
            await system.run("cp", "-aT", "--preserve=xattr", "--reflink=auto", source, target)
            await self._do(system.sync, watched)

    async def _clear_scratch(self) -> None:
        await system.run("rm", "-rf", "--one-file-system", self._scratch)

    def _publish(self, labels: Mapping[str, str]) -> None:
        self._labels.write_text(json.dumps(labels))
        self._marker.touch()
        system.sync(self._live)
        self._scratch.rename(self._folder)
        system.sync(self._live)

    def _create(self, labels: Mapping[str, str]) -> None:
        self._labels.write_text(json.dumps(labels))
        system.sync(self._live)
        self._folder.mkdir()
        self._folder.chmod(0o755)
        system.sync(self._live)

    def _point(self) -> None:
        found, is_moving = self._engine.volume(self._name), self._marker.exists()
        if found is None or folders.in_group(found) != self._folder:
            self._remove_old_volume(found)
            self._engine.point(self._name, self._folder, json.loads(self._labels.read_text()))
            found = self._engine.volume(self._name)
            if found is None or folders.in_group(found) != self._folder:
                raise taken(self._name)
        if is_moving:
            system.sync(Path(found["Mountpoint"]).parent)  # or the plain volume could return
            self._marker.unlink()
            system.sync(self._live)

    def _check_way(self, found: Json | None) -> None:
        if found is None or is_of_group(found, self._live.parent.name):
            return
        if not (folders.is_plain(found) and self._marker.exists()):
            raise taken(self._name)

    def _remove_old_volume(self, found: Json | None) -> None:
        self._check_way(found)
        if found is not None:
            self._engine.take_away(self._name)

    def hide(self) -> None:
        """Remove the engine's volume if it shows this folder. The call blocks."""
        found = self._engine.volume(self._name)
        if found is not None and folders.in_group(found) == self._folder:
            self._engine.take_away(self._name)

    async def release(self, require: Require, *, keeps: bool) -> None:
        """Delete the folder. If the node `keeps` the data, copy it into a plain volume first."""
        found, has_folder = await self._do(self._look)
        if has_folder and keeps:
            await self._do(self._check_way, found)
            if found is not None and folders.is_plain(found):  # an interrupted copy takes space
                await self._do(self._remove_old_volume, found)
            await require(f"the volume {self._name}", await self._do(folders.size_of, self._folder))
            await self._copy(self._folder, await self._do(self._make_plain))
        else:
            await self._do(self.hide)
        await self._clear_scratch()
        await system.run("rm", "-rf", "--one-file-system", folders.edits_of(self._folder))
        await self._do(self._withdraw)
        await self._clear_scratch()

    def _make_plain(self) -> Path:
        self._remove_old_volume(self._engine.volume(self._name))
        self._marker.touch()
        system.sync(self._live)
        self._engine.make_volume(self._name, json.loads(self._labels.read_text()))
        found = self._engine.volume(self._name)
        if found is None or not folders.is_plain(found):
            raise taken(self._name)
        return Path(found["Mountpoint"])

    def _withdraw(self) -> None:
        if self._folder.exists():
            self._folder.rename(self._scratch)
            system.sync(self._live)
        self._marker.unlink(missing_ok=True)
        self._labels.unlink(missing_ok=True)


# --- showing the folders of live data to the engine as volumes (all calls block) ------------------

RESTART_AGAIN_S = 300.0
"""The least time between two restarts of the engine by this node."""

_SOCKETS_OF_UNIT = ("/run/docker.sock", "/var/run/docker.sock")


class PoolEngine(VolumeEngine):
    """The engine's volumes that point into a pool. Removing one of them deletes no data."""

    _restart_at_s = 0.0

    def point(self, name: str, folder: Path, labels: Mapping[str, str]) -> None:
        """Create a volume that shows the folder. No container starts while that is missing."""
        own = {key: value for key, value in self.own_labels.items() if key in labels}
        options = {"type": "none", "o": "bind", "device": str(folder)}
        with self._changes(Reason.MOUNT_FAILED) as client:
            client.create_volume(name, "local", options, {**labels, **own})

    def volumes_of(self, group_id: str) -> list[str]:
        """Return the names of the volumes that show data of the group."""
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            found = client.volumes()["Volumes"] or ()
        return sorted(volume["Name"] for volume in found if is_of_group(volume, group_id))

    def check_unused(self, name: str) -> None:
        """Raise `Unavailable` if a running container mounts the volume."""
        for container in self.containers({"volume": [name]}):
            is_helper = HELPER_LABEL in (container.get("Labels") or {})  # locked while it is read
            if not is_helper and self.is_running(container["Id"]):
                raise Unavailable(f"{container['Names'][0].lstrip('/')} still runs with {name}")

    def ended_tasks(self, name: str) -> list[str]:
        """Return the containers with the volume. Raise unless all are ended tasks."""
        self.check_unused(name)
        return self.tasks_with(name)

    def tasks_with(self, name: str) -> list[str]:
        """Return the containers with the volume. Raise `Conflict` unless all are tasks."""
        found, cluster = self.containers({"volume": [name]}), f"{PREFIX}cluster"
        for container in found:
            if (container.get("Labels") or {}).get(cluster) != self.own_labels[cluster]:
                called = container["Names"][0].lstrip("/")
                raise Conflict(
                    f"{name} is in use by the container {called}, which is not a task",
                    hint=f"run `docker rm {called}` there",
                )
        return [container["Id"] for container in found]

    def take_away(self, name: str) -> None:
        """Remove a volume, if it exists, and the ended tasks that mount it."""
        for container in self.ended_tasks(name):
            self.remove_ended(container)
        try:
            self.drop_volume(name)
        except RuntimeFailure as failure:
            if "volume has active mounts" not in failure.message:
                raise
            self._recount_mounts(name)
        if self.volume(name) is not None:
            raise Unavailable(f"{name} is still in use")

    def _recount_mounts(self, name: str) -> None:
        """Restart an engine that has lost count of a volume's mounts, if its containers run on.

        Docker 20.10 loses count after a `live-restore`, and then never removes the volume.
        """
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            path = getattr(client.get_adapter(client.base_url), "socket_path", "")
            is_harmless = client.info().get("LiveRestoreEnabled") and path in _SOCKETS_OF_UNIT
        if is_harmless and shutil.which("systemctl") and time.monotonic() > self._restart_at_s:
            self._restart_at_s = time.monotonic() + RESTART_AGAIN_S
            log.warning("restarting the engine, which has miscounted the mounts of %s", name)
            if subprocess.run(["systemctl", "try-restart", "docker"], check=False).returncode == 0:
                raise Unavailable(f"the engine was restarted, so that it lets go of {name}")
        raise Conflict(
            f"the engine has miscounted the mounts of {name}, as old engines do after a "
            "`live-restore`: run `systemctl restart docker` there"
        )


def check_unmounted(name: str) -> None:
    """Raise `Unavailable` if a container mounts this volume of a group. This needs no engine."""
    # The root of a mirrored group's file system is the folder `live` itself.
    folder = re.compile(rf"(.*/live)?/volumes/{re.escape(name)}(/.*)?")
    if any(map(folder.fullmatch, mounted_by_containers())):
        raise Unavailable(f"a container still runs with {name}")
