"""Let clients list, read and remove the data that this node has set aside."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing

from meshswarm.agent.volumes import folders
from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.features.standby.agent.btrfs import system
from meshswarm.features.standby.agent.btrfs.aside_folders import asides_in
from meshswarm.features.standby.agent.btrfs.btrfs_pool import BtrfsPool
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call, serve_stream
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.standby_messages import ASIDES, READ_ASIDE, REMOVE_ASIDE, Aside, AsideOrder

MAX_LISTED = 1_000


class Asides:
    """The folders `asides/SET.EPOCH.TIME` of a pool. Each is a former `live`."""

    def __init__(self, pool: BtrfsPool) -> None:
        self._pool, self._folder = pool, pool.root / "asides"

    def serve(self, endpoint: Endpoint) -> None:
        """Answer the calls of clients."""
        serve_call(endpoint, ASIDES, self.listed)
        serve_stream(endpoint, READ_ASIDE, self.read)
        serve_call(endpoint, REMOVE_ASIDE, self.remove)

    async def listed(self, request: Request) -> Reply:
        """Answer with the asides, the newest first."""
        async with self._pool.used():
            found = await asyncio.to_thread(asides_in, self._folder)
        return Reply(codec.unstructure(found[:MAX_LISTED], list[Aside]))

    async def read(self, request: Request) -> AsyncIterator[Chunk]:
        """Yield the archive of one volume, and then its length."""
        order, length = codec.structure(request.body, AsideOrder), 0
        if len(order.volumes) != 1:
            raise Invalid("an archive has exactly one volume")
        async with self._pool.used():
            aside = await self._find(order)
            if aside is None or order.volumes[0] not in aside.volumes:
                raise NotFound(
                    f"{order.volumes[0]:.100} is not kept aside as {order.id:.100}",
                    hint="meshswarm volume aside ls",
                )
            command = folders.packing(self._folder / aside.id / "volumes" / order.volumes[0])
            async with aclosing(system.output_of(*command)) as pieces:
                async for piece in pieces:
                    length += len(piece)
                    yield Chunk(None, (piece,))
        yield Chunk(length)

    async def remove(self, request: Request) -> Reply:
        """Delete an aside, unless it is gone already."""
        order = codec.structure(request.body, AsideOrder)
        async with self._pool.used():
            if (aside := await self._find(order)) is not None:
                if set(order.volumes) != set(aside.volumes):
                    raise Conflict(f"{aside.id} goes as a whole: {', '.join(aside.volumes)}")
                await self._pool.discard(self._folder / aside.id)
        return Reply()

    async def _find(self, order: AsideOrder) -> Aside | None:
        found = await asyncio.to_thread(asides_in, self._folder)
        return next((one for one in found if one.id == order.id), None)
