"""Show the volumes of a pool's groups to the engine. Each group has `sets/ID/live` in the pool."""

import asyncio
import logging
import os
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager
from pathlib import Path

from meshswarm.agent.network.programs import find
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.agent.volumes.data import translated
from meshswarm.errors import Conflict
from meshswarm.features.standby.agent.pools.live_volumes import (
    LiveVolume,
    PoolEngine,
    Require,
    check_unmounted,
    is_of_group,
    taken,
)

log = logging.getLogger(__name__)

THREADS = 8

ENGINE_S = 3.0
"""How long the engine may take to name its process."""


def names_in(folder: Path) -> list[str]:
    """Return the sorted names in a folder; none if it does not exist."""
    return sorted(path.name for path in folder.iterdir()) if folder.exists() else []


class GroupVolumes(ABC):
    """The part of a pool that implements `Volumes`.

    `labels_of` returns the labels for a new volume, and `require` checks the space on the engine's
    disk.
    """

    root: Path

    def __init__(
        self,
        settings: AgentSettings,
        me: AgentIdentity,
        labels_of: Callable[[str], Mapping[str, str]],
        require: Require,
    ) -> None:
        self._labels_of, self._require = labels_of, require
        self._engine = PoolEngine(settings.docker_host, THREADS, me.cluster_id, me.node_id)
        self._calls = Calls("volume pool", THREADS)
        self._do, self._where = self._calls.finish, f"the volume pool of {me.name}"
        self._volume_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self.sees_containers: Callable[[], bool] = lambda: False
        """Returns whether the engine is silent, while the processes of containers can be seen."""
        self._engine_obstacle: str | None = None

    async def lack(self) -> str:
        """Return why this host can keep no kind of volume group, and what helps; "" if it can."""
        if os.geteuid() != 0:
            return "the node does not run as root"
        for program, package in (("nft", "nftables"), ("setpriv", "util-linux")):
            if not await asyncio.to_thread(find, program):
                return f"a program is missing: install {package}"
        if self._engine_obstacle != "":
            try:
                async with asyncio.timeout(ENGINE_S):
                    await self._calls.run(self._engine.pid)
                self._engine_obstacle = ""
            except Conflict as error:
                self._engine_obstacle = error.message
            except (OSError, RuntimeFailure) as error:  # the description's `runtimes` say that
                log.debug("the engine does not answer: %s", error)
        return self._engine_obstacle or ""

    @abstractmethod
    def _in_place(self) -> AbstractAsyncContextManager[None]:
        """Keep the pool in place during the block, and translate the block's errors."""

    @abstractmethod
    async def _expose(self, group_id: str) -> None:
        """Mount the group's live data wherever the engine or this node lacks the mount."""

    @abstractmethod
    async def require_space(self, what: str, more_bytes: int) -> None:
        """Raise unless the bytes fit into the pool."""

    def _volume(self, group_id: str, name: str) -> LiveVolume:
        return LiveVolume(self._engine, self._calls, self.root / "sets" / group_id / "live", name)

    async def attach(self, group_id: str, volume: str, *, adopts: bool, must_exist: bool) -> None:
        """Let the engine's volume show its folder of the live data."""
        labels = {**self._labels_of(volume), **self._engine.own_labels}
        async with self._volume_locks[group_id], self._in_place():
            await self._volume(group_id, volume).attach(
                labels, self.require_space, adopts=adopts, must_exist=must_exist
            )

    async def show(self, group_id: str, volumes: Collection[str]) -> None:
        """Make sure that the engine sees those of these volumes that are in the volume group.

        A user may have pruned one, and the engine may have restarted in a new mount namespace.
        """
        async with self._in_place():
            await self._expose(group_id)
            present = await self._do(names_in, self.root / "sets" / group_id / "live" / "volumes")
        for name in sorted(set(present).intersection(volumes)):
            await self.attach(group_id, name, adopts=False, must_exist=True)

    async def release(self, group_id: str, volume: str, *, keeps: bool) -> None:
        """Take the volume out of the live data."""
        async with self._volume_locks[group_id], self._in_place():
            await self._volume(group_id, volume).release(self._require, keeps=keeps)

    async def hide(self, group_id: str, volume: str) -> None:
        """Remove the engine's volume if it points at the live folder, even a missing one."""
        with translated(self._where):
            await self._do(self._volume(group_id, volume).hide)

    async def check_absent(self, group_id: str, volumes: Collection[str]) -> None:
        """Raise `Conflict` if the engine has other data under one of these names."""
        for name in volumes:
            with translated(self._where):
                found = await self._do(self._engine.volume, name)
            if found is not None and not is_of_group(found, group_id):
                raise taken(name)

    def keep_logs(self, await_log: Callable[[str], None]) -> None:
        """Call `await_log` in a thread before a volume takes an ended container with it."""
        self._engine.await_log = await_log

    async def check_unused(self, volumes: Collection[str]) -> None:
        """Raise `Unavailable` if a running container mounts one of these volumes."""
        check = check_unmounted if self.sees_containers() else self._engine.check_unused
        with translated(self._where):
            for name in volumes:
                await self._do(check, name)

    async def point(self, volume: str, folder: Path) -> None:
        """Create a volume of the engine that shows a folder of the pool."""
        with translated(self._where):
            await self._do(self._engine.point, volume, folder, self._engine.own_labels)
