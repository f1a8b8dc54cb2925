"""Let clients list, read and remove the data that this node has retained."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from pathlib import Path
from typing import Protocol

from meshswarm.agent.volumes import folders
from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.features.standby.agent.btrfs import system
from meshswarm.features.standby.agent.btrfs.aside_folders import asides_in, snapshot_sizes
from meshswarm.features.standby.agent.btrfs.btrfs_pool import names_in
from meshswarm.features.standby.agent.btrfs.pool_health import PoolHealth
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call, serve_stream
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.standby_messages import (
    ASIDES,
    READ_ASIDE,
    REMOVE_ASIDE,
    SNAPSHOT_SIZES,
    Aside,
    AsideOrder,
)

MAX_LISTED = 1_000


class AsidePool(Protocol):
    """A pool with the folder `asides` in its `root`."""

    root: Path
    health: PoolHealth

    def used(self) -> AbstractAsyncContextManager[None]:
        """Keep the pool in place during the block, and translate the block's errors."""

    async def discard(self, path: Path) -> None:
        """Delete a folder of the pool."""


async def pool_with(pools: Sequence[AsidePool], aside_id: str) -> AsidePool:
    """Return the pool that has this retained data, or else the first one."""
    for pool in pools[1:]:
        if aside_id in await asyncio.to_thread(names_in, pool.root / "asides"):
            return pool
    return pools[0]


class Asides:
    """The folders `asides/SET.EPOCH.TIME` of a node's pools. Each is a former `live`."""

    def __init__(self, pool: AsidePool, *others: AsidePool) -> None:
        self._pool, self._pools = pool, (pool, *others)

    def serve(self, endpoint: Endpoint) -> None:
        """Answer the calls of clients."""
        serve_call(endpoint, ASIDES, self.listed)
        serve_call(endpoint, SNAPSHOT_SIZES, self._snapshot_sizes)
        serve_stream(endpoint, READ_ASIDE, self.read)
        serve_call(endpoint, REMOVE_ASIDE, self.remove)

    async def listed(self, request: Request) -> Reply:
        """List the retained data, the newest first."""
        found: list[Aside] = []
        for pool in self._pools:
            async with pool.used():
                found += await asyncio.to_thread(asides_in, pool.root / "asides")
        found.sort(key=lambda one: -one.at_ms)
        return Reply(codec.unstructure(found[:MAX_LISTED], list[Aside]))

    async def _snapshot_sizes(self, request: Request) -> Reply:
        async with self._pool.used():
            return Reply(await asyncio.to_thread(snapshot_sizes, self._pool.root / "sets"))

    async def read(self, request: Request) -> AsyncIterator[Chunk]:
        """Yield the archive of one volume, and then its length."""
        order, length = codec.structure(request.body, AsideOrder), 0
        if len(order.volumes) != 1:
            raise Invalid("an archive has exactly one volume")
        pool = await pool_with(self._pools, order.id)
        async with pool.used():
            aside = await self._find(pool, order)
            if aside is None or order.volumes[0] not in aside.volumes:
                raise NotFound(
                    f"{order.volumes[0]:.100} is not retained as {order.id:.100}",
                    hint="meshswarm backup ls",
                )
            command = folders.packing(
                pool.root / "asides" / aside.id / "volumes" / order.volumes[0]
            )
            async with aclosing(system.output_of(*command)) as pieces:
                async for piece in pieces:
                    length += len(piece)
                    yield Chunk(None, (piece,))
        yield Chunk(length)

    async def remove(self, request: Request) -> Reply:
        """Delete retained data, unless it is gone already."""
        order = codec.structure(request.body, AsideOrder)
        pool = await pool_with(self._pools, order.id)
        async with pool.used():
            if (aside := await self._find(pool, order)) is not None:
                if set(order.volumes) != set(aside.volumes):
                    raise Conflict(f"name all volumes of {aside.id}: {', '.join(aside.volumes)}")
                await pool.discard(pool.root / "asides" / aside.id)
        return Reply()

    async def _find(self, pool: AsidePool, order: AsideOrder) -> Aside | None:
        found = await asyncio.to_thread(asides_in, pool.root / "asides")
        return next((one for one in found if one.id == order.id), None)
