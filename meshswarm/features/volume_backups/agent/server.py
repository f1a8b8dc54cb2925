"""Answer the requests about backups of volumes."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from pathlib import Path

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.agent.volumes.data import VolumeData
from meshswarm.agent.volumes.dump_commands import BEFORE, run_in_task
from meshswarm.errors import Unavailable
from meshswarm.features.volume_backups.agent.kept import KeptBackups
from meshswarm.features.volume_backups.agent.staging import Staging
from meshswarm.features.volume_backups.file import Note, Packer
from meshswarm.formats import codec
from meshswarm.ids import NodeId, TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import NodeLink, serve_call, serve_stream
from meshswarm.mesh.requests import Chunk, Reply, Request, in_parts, whole_of
from meshswarm.model import volume_backup as backups
from meshswarm.model.backup_messages import TaskCommand
from meshswarm.model.volume_backup import BackupSource, KeepOrder
from meshswarm.pacing import wall_clock

FOLDER = "volume-backups"


class BackupServer:
    """Registers the methods on the endpoint."""

    def __init__(
        self,
        endpoint: Endpoint,
        data: VolumeData,
        space: DiskSpace,
        data_dir: Path,
        runtime_of: Callable[[TaskId], Runtime | None],
        reach: Callable[[NodeId], Awaitable[NodeLink]],
    ) -> None:
        self._endpoint, self._data = endpoint, data
        self._runtime_of, self._reach = runtime_of, reach
        self._kept = KeptBackups(
            data_dir / FOLDER,
            data.node_name,
            lambda size: space.require("the backup", data_bytes=size),
        )
        staging = Staging(data, space)
        serve_stream(endpoint, backups.MAKE, self._make)
        serve_stream(endpoint, backups.KEEP, self._keep)
        serve_stream(endpoint, backups.READ, self._read)
        serve_call(endpoint, backups.LIST, self._list)
        serve_call(endpoint, backups.REMOVE, self._remove)
        serve_stream(endpoint, backups.STAGE, staging.stage)
        serve_call(endpoint, backups.PUT, staging.put)
        serve_call(endpoint, backups.DISCARD, staging.discard)

    def _make(self, request: Request) -> AsyncIterator[Chunk]:
        return _chunks(self._made(codec.structure(request.body, BackupSource)))

    def _read(self, request: Request) -> AsyncIterator[Chunk]:
        return _chunks(self._kept.read(str(request.body)))

    async def _keep(self, request: Request) -> AsyncIterator[Chunk]:
        """Yield once the backup is kept. The work ends if the leader closes the stream."""
        order = codec.structure(request.body, KeepOrder)
        get = self._made if order.source.node_id == self._endpoint.id else self._fetched
        async with aclosing(get(order.source)) as pieces:
            await self._kept.keep(order.name, pieces, order.keep)
        yield Chunk()

    async def _list(self, request: Request) -> Reply:
        listed = await asyncio.to_thread(codec.encode, await self._kept.listed())
        return Reply(None, in_parts(listed))

    async def _remove(self, request: Request) -> Reply:
        await self._kept.remove(str(request.body))
        return Reply()

    async def _fetched(self, source: BackupSource) -> AsyncGenerator[bytes, None]:
        link = await self._reach(source.node_id)
        async with link.stream(backups.MAKE, codec.unstructure(source)) as chunks:
            async for chunk in chunks:
                yield whole_of(chunk)

    async def _made(self, source: BackupSource) -> AsyncGenerator[bytes, None]:
        deletion = self._data.next_deletion(source.volume)
        async with self._data.turn(source.volume):
            if source.before:
                task_id, timeout_s = source.task_id or TaskId(""), source.timeout_s
                command = TaskCommand(task_id=task_id, argv=source.before, timeout_s=timeout_s)
                await run_in_task(self._runtime_of, command, BEFORE)
            packer = Packer(Note(volume=source.volume, created_at_ms=wall_clock.now_ms()))
            async with self._data.reading(source.volume) as pieces:
                yield packer.head
                async for piece in pieces:
                    if packed := await asyncio.to_thread(packer.pack, piece):
                        yield packed
            if deletion.is_set():
                raise Unavailable(f"{source.volume} was moved or restored while it was read")
            yield packer.tail()


async def _chunks(pieces: AsyncGenerator[bytes, None]) -> AsyncIterator[Chunk]:
    async with aclosing(pieces):
        async for piece in pieces:
            yield Chunk(None, (piece,))
