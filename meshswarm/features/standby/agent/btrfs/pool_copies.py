"""Let restores use the snapshots and the retained data of a pool."""

import asyncio
from pathlib import Path

from meshswarm.errors import Conflict
from meshswarm.features.standby.agent.btrfs import system
from meshswarm.features.standby.agent.btrfs.btrfs_pool import BtrfsPool, names_in
from meshswarm.features.standby.agent.btrfs.retained_calls import RetainingPool, pool_with
from meshswarm.model.backup import Origin, OriginKind


class PoolCopies:
    """The copies in a pool. An opened one is the writable snapshot `asides/opened-ID`."""

    def __init__(self, pool: BtrfsPool, *others: RetainingPool) -> None:
        self._pools = (pool, *others)
        self._pool, self._retained = pool, pool.root / "asides"

    async def folder_of(self, origin: Origin, volume: str) -> Path:
        """Return the folder that a volume has in a copy. Raises `Conflict` if it is gone."""
        group_id, _, snapshot = origin.key.partition("/")
        pool = await pool_with(self._pools, group_id)
        top = pool.root / "asides" / group_id
        if origin.kind is OriginKind.SNAPSHOT:
            top = self._pool.root / "sets" / group_id / "snapshots" / snapshot / "data"
        async with pool.used():
            if volume not in await asyncio.to_thread(names_in, top / "volumes"):
                raise Conflict(f"this copy of {volume} is gone", hint="meshswarm backup ls")
        return top / "volumes" / volume

    async def open(self, origin: Origin, volume: str, staging: str, staged: str) -> bool:
        """Let the engine's volume `staged` show a volume of the copy, if that lies on btrfs."""
        source = (await self.folder_of(origin, volume)).parents[1]
        if not source.is_relative_to(self._pool.root):
            return False
        clone = self._retained / f"opened-{staging}"
        async with self._pool.used():
            if not await asyncio.to_thread(clone.exists):
                await system.run("btrfs", "subvolume", "snapshot", source, clone)
            await self._pool.point(staged, clone / "volumes" / volume)
        return True

    async def close(self, staging: str) -> None:
        """Delete an opened copy, if there is one."""
        async with self._pool.used():
            await self._pool.discard(self._retained / f"opened-{staging}")
