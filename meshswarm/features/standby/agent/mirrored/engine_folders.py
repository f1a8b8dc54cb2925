"""Keep the files of mirrored volumes visible in Docker's own folders, for scripts on the host."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from meshswarm.agent.init_system import host_shuts_down
from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.volumes import folders, mountpoints
from meshswarm.agent.volumes.mountpoints import Guard
from meshswarm.errors import MeshswarmError
from meshswarm.features.standby.agent.mirror.messages import live_folder
from meshswarm.features.standby.agent.pools.live_volumes import PoolEngine

log = logging.getLogger(__name__)

LOOK_S = 1.0
"""The time between two looks at the mounts. The engine removes one at some restarts."""

WITHDRAW_S = 1.0
"""How long an unmount waits for the removal of these mounts."""

_FAULTS = (OSError, MeshswarmError, RuntimeFailure)


def guards_of(pid: int, node_id: str) -> list[tuple[str, Guard]]:
    """Return a node's guards in the namespace of this process, each with its volume group."""
    owned = ((guard.owner.partition(":"), guard) for guard in mountpoints.guards(pid).values())
    return [(group_id, guard) for (node, _, group_id), guard in owned if node == node_id]


class EngineFolders:
    """The mounts at the `Mountpoint`s of a node's mirrored volumes. Their pool is in `root`."""

    def __init__(self, engine: PoolEngine, calls: Calls, root: Path, node_id: str) -> None:
        self._engine, self._calls, self._root, self._node_id = engine, calls, root, node_id
        self._process: procfs.Mark | None = None
        self._guarded: procfs.Mark | None = None
        """The engine's process for which all volumes have been guarded."""
        self._mounted: set[str] = set()
        self._has_mounted = asyncio.Event()

    def _pid(self) -> int:
        if not (self._process and self._process.is_alive):
            self._process = procfs.mark_of(self._engine.pid())
        if self._process is None:
            raise ProcessLookupError("the engine has ended")
        return self._process.pid

    def _folder(self, group_id: str, volume: str) -> Path:
        return live_folder(self._root, group_id) / "volumes" / volume

    def admit(self, group_id: str) -> None:
        """Note that the group's image is mounted."""
        self._mounted.add(group_id)
        self._has_mounted.set()

    def show(self, group_id: str, volume: str) -> None:
        """Show the files of a volume that the engine has. The call blocks."""
        if group_id in self._mounted and (found := self._engine.volume(volume)):
            owner, folder = f"{self._node_id}:{group_id}", self._folder(group_id, volume)
            if folders.in_group(found) == folder:
                mountpoints.show(self._pid(), Path(found["Mountpoint"]), folder, owner)

    def remove_if_stripped(self, group_id: str, volume: str) -> bool:
        """Remove the engine's volume if it has lost its options, and say so. The call blocks.

        `docker volume rm --force` deletes the options and labels, although the guard lets it fail.
        """
        found = self._engine.volume(volume)
        if found is None or not folders.is_plain(found):
            return False
        guard = mountpoints.guards(self._pid()).get(Path(found["Mountpoint"]))
        if guard is None or guard.owner != f"{self._node_id}:{group_id}":
            return False
        self._engine.take_away(volume)
        return True

    async def withdraw(self, group_id: str) -> None:
        """Remove the group's mounts, which would keep its file system in use.

        This works without the engine. After a failure, the image can only be unmounted by force.
        """
        self._mounted.discard(group_id)
        pid = 1  # an engine that does not answer is most likely in the host's own namespace
        with suppress(*_FAULTS):
            async with asyncio.timeout(WITHDRAW_S):
                pid = await self._calls.run(self._pid)
        try:
            async with asyncio.timeout(WITHDRAW_S):
                await asyncio.to_thread(self._clear, pid, group_id)
        except OSError as error:
            log.warning("Docker's folders keep the files of group=%s: %r", group_id, error)

    def _clear(self, pid: int, group_id: str) -> None:
        for owner, guard in guards_of(pid, self._node_id):
            if owner == group_id:
                mountpoints.clear(pid, guard)

    async def run(
        self, is_sound: Callable[[str], bool], attach: Callable[[str, str], Awaitable[None]]
    ) -> None:
        """Mend the mounts of the groups whose file system `is_sound`, until cancelled."""
        try:
            while await self._has_mounted.wait():
                await asyncio.sleep(LOOK_S)
                if not self._mounted:
                    self._has_mounted.clear()
                elif groups := set(filter(is_sound, self._mounted)):
                    await self._mend(groups, attach)
        finally:  # at a shutdown, the mirror process unmounts the images after the node's end
            if len(self._mounted) > 0 and await asyncio.to_thread(host_shuts_down):
                for group_id in sorted(self._mounted):
                    await self.withdraw(group_id)

    async def _mend(self, groups: set[str], attach: Callable[[str, str], Awaitable[None]]) -> None:
        try:
            await self._calls.finish(self._guard_all, groups)
            for group_id, guard in await self._calls.run(self._outdated, groups):
                volume = guard.mountpoint.parent.name
                await self._calls.finish(self._renew, group_id, guard)
                if await self._calls.finish(self.remove_if_stripped, group_id, volume):
                    await attach(group_id, volume)
        except _FAULTS as error:  # the start of a task meets the same fault, and reports it
            log.debug("cannot show mirrored volumes in Docker's folders: %s", error)

    def _guard_all(self, groups: set[str]) -> None:
        """Guard the volumes for a new engine. One that ends may unmount its whole folder."""
        self._pid()
        if (process := self._process) != self._guarded:
            for group_id in groups:
                for volume in self._engine.volumes_of(group_id):
                    self.show(group_id, volume)
            self._guarded = process

    def _outdated(self, groups: set[str]) -> list[tuple[str, Guard]]:
        return [
            (group_id, guard)
            for group_id, guard in guards_of(self._pid(), self._node_id)
            if group_id in groups
            and (folder := self._folder(group_id, guard.mountpoint.parent.name)).exists()
            and not guard.shows(folder)
        ]

    def _renew(self, group_id: str, guard: Guard) -> None:
        if group_id in self._mounted:
            folder = self._folder(group_id, guard.mountpoint.parent.name)
            mountpoints.renew(self._pid(), guard, folder)
