"""Answer the requests about backups of volumes."""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from pathlib import Path
from typing import BinaryIO
from weakref import WeakValueDictionary

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.agent.volumes.data import BEFORE, MAX_STREAMS, VolumeData, run_in_task
from meshswarm.errors import Conflict, Invalid, NotFound, Unavailable
from meshswarm.features.volume_backups.file import END, PIECE_BYTES, Note, Packer, Unpacker
from meshswarm.formats import codec
from meshswarm.formats.durable_file import sync_folder
from meshswarm.ids import NodeId, TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import NodeLink, serve_call, serve_stream
from meshswarm.mesh.requests import Chunk, Reply, Request, in_parts, whole_of
from meshswarm.model import volume_backup as backups
from meshswarm.model.backup_messages import TaskCommand
from meshswarm.model.volume_backup import (
    BACKUP_NAME,
    PIECES_IN_FLIGHT,
    SILENCE_S,
    BackupSource,
    KeepOrder,
    KeptBackup,
    Upload,
    name_parts,
)
from meshswarm.model.volume_transfer import staged_name
from meshswarm.pacing import wall_clock

FOLDER = "volume-backups"


SYNC_BYTES = 16 << 20
"""How much is written between syncs. A single large sync would delay a manager's journal."""


# *Invariant:* a file gets its name once it is checked and durable. Only then are older ones
# removed.
class KeptBackups:
    """The backups on this node. `require_space` raises unless that many more bytes fit."""

    def __init__(
        self, folder: Path, node_name: str, require_space: Callable[[int], Awaitable[None]]
    ) -> None:
        self._folder, self._node_name = folder.absolute(), node_name
        self._require_space = require_space
        self._disk = Calls("kept backups", 4)
        self._writing: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def listed(self) -> list[KeptBackup]:
        """Return the backups by volume, oldest first."""
        return await self._call(self._listed)

    async def keep(self, name: str, pieces: AsyncIterable[bytes], count: int) -> None:
        """Store a backup unless it is here already, and keep the volume's last `count`."""
        volume = name_parts(name)[0]
        part = self._folder / f".{volume}.part"  # one for each volume, so crashes leave no pile
        async with self._writing.setdefault(volume, asyncio.Lock()):
            if not await self._call(self._path(name).exists):
                try:
                    await self._receive(part, pieces)
                    await self._call(part.rename, self._path(name))
                finally:
                    await self._call(lambda: part.unlink(missing_ok=True))
            await self._call(self._rotate, name, count)

    async def read(self, name: str) -> AsyncGenerator[bytes]:
        """Yield the pieces of a backup."""
        path = await self._existing(name)
        with await self._call(lambda: path.open("rb")) as file:
            while piece := await self._call(file.read, PIECE_BYTES):
                yield piece

    async def remove(self, name: str) -> None:
        """Delete a backup."""
        await self._call((await self._existing(name)).unlink)

    async def _receive(self, part: Path, pieces: AsyncIterable[bytes]) -> None:
        check, unsynced = Unpacker("the received backup"), 0

        def write(piece: bytes) -> None:
            check.unpack(piece)
            while piece:
                piece = piece[file.write(piece) :]

        with await self._call(self._create, part) as file:
            async for piece in pieces:
                await self._require_space(len(piece))
                await self._call(write, piece)
                if (unsynced := unsynced + len(piece)) >= SYNC_BYTES:
                    await self._call(os.fsync, file.fileno())
                    unsynced = 0
            check.finish()
            await self._call(os.fsync, file.fileno())

    def _create(self, part: Path) -> BinaryIO:
        self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        part.touch(mode=0o600)
        return part.open("wb", buffering=0)

    def _rotate(self, newest: str, count: int) -> None:
        """Remove the oldest backups. `newest` stays even if a clock was set back."""
        sync_folder(self._folder)
        volume = name_parts(newest)[0]
        names = [backup.name for backup in reversed(self._listed()) if backup.name != newest]
        for name in [name for name in names if name_parts(name)[0] == volume][count - 1 :]:
            self._path(name).unlink(missing_ok=True)

    def _listed(self) -> list[KeptBackup]:
        found = []
        for path in self._folder.glob("*.tar"):
            if BACKUP_NAME.fullmatch(path.stem):
                with suppress(FileNotFoundError):  # removed meanwhile
                    size = path.stat().st_size
                    found.append(KeptBackup(name=path.stem, size_bytes=size, path=str(path)))
        return sorted(found, key=lambda backup: name_parts(backup.name))

    async def _existing(self, name: str) -> Path:
        if not await self._call(self._path(name).exists):
            raise NotFound(f"{self._node_name} keeps no backup {name}", hint="meshswarm backup ls")
        return self._path(name)

    def _path(self, name: str) -> Path:
        name_parts(name)  # refuses names that lead out of the folder
        return self._folder / f"{name}.tar"

    async def _call[T](self, work: Callable[..., T], *arguments: object) -> T:
        try:
            return await self._disk.finish(work, *arguments)
        except OSError as error:
            where = f"{self._node_name} cannot use {self._folder}"
            raise Conflict(f"{where}: {error.strerror}") from error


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

    async def archive_of(self, name: str) -> AsyncGenerator[bytes]:
        """Yield the volume's archive in a kept backup. It ends with an error if it is damaged."""
        unpacker = Unpacker(name)
        async with aclosing(self._kept.read(name)) as pieces:
            async for piece in pieces:
                if content := await asyncio.to_thread(unpacker.unpack, piece):
                    yield content
        unpacker.finish()
        yield END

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

    async def _fetched(self, source: BackupSource) -> AsyncGenerator[bytes]:
        link = await self._reach(source.node_id)
        async with link.stream(backups.MAKE, codec.unstructure(source)) as chunks:
            async for chunk in chunks:
                yield whole_of(chunk)

    async def _made(self, source: BackupSource) -> AsyncGenerator[bytes]:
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


async def _chunks(pieces: AsyncGenerator[bytes]) -> AsyncIterator[Chunk]:
    async with aclosing(pieces):
        async for piece in pieces:
            yield Chunk(None, (piece,))


# The upload lives as long as its stream. Calls bring the numbered pieces, and an empty one ends it.
class _Inbox:
    """Puts the pieces of an upload in order. A sender waits until its piece is taken."""

    def __init__(self) -> None:
        self._pieces: dict[int, tuple[bytes, asyncio.Event]] = {}
        self._next = 0
        self._has_news = asyncio.Event()

    async def put(self, number: int, piece: bytes) -> None:
        if number in self._pieces or not 0 <= number - self._next < PIECES_IN_FLIGHT:
            raise Invalid(f"piece {number} of the upload is out of turn")
        taken = asyncio.Event()
        self._pieces[number] = piece, taken
        self._has_news.set()
        await taken.wait()

    async def take(self) -> bytes:
        try:
            async with asyncio.timeout(SILENCE_S):
                while self._next not in self._pieces:
                    self._has_news.clear()
                    await self._has_news.wait()
        except TimeoutError:
            raise Unavailable(f"no data has arrived for {SILENCE_S:g} s") from None
        piece, taken = self._pieces.pop(self._next)
        self._next += 1
        taken.set()
        return piece

    def close(self) -> None:
        for _, taken in self._pieces.values():
            taken.set()


class Staging:
    """Handles the uploads to this node."""

    def __init__(self, data: VolumeData, space: DiskSpace) -> None:
        self._data, self._space = data, space
        self._inboxes: dict[str, _Inbox] = {}

    async def stage(self, request: Request) -> AsyncIterator[Chunk]:
        """Yield once pieces may come, and then the backup's note once all are checked."""
        upload = codec.structure(request.body, Upload)
        staged = staged_name(upload.volume, upload.id)
        await self._check_target(upload)
        if await self._data.labels(staged) is not None or staged in self._inboxes:
            raise Conflict(f"the upload {upload.id} exists already")
        if len(self._inboxes) >= MAX_STREAMS:
            raise Unavailable(f"{self._data.node_name} takes {MAX_STREAMS} uploads at a time")
        inbox = self._inboxes[staged] = _Inbox()
        unpacker = Unpacker("the input")
        try:
            await self._data.create_own(staged)
            yield Chunk()
            await self._data.write(staged, self._archive(inbox, unpacker))
            note = unpacker.finish()
            await self._check_target(upload)
        except BaseException:
            with suppress(NotFound):  # an engine on a full disk removes only empty volumes
                await self._data.empty(staged)
            await self._data.remove(staged)
            raise
        finally:
            self._inboxes.pop(staged).close()
        yield Chunk(codec.unstructure(note))

    async def put(self, request: Request) -> Reply:
        """Take a piece. If the upload has ended, its stream says why."""
        upload = codec.structure(request.body, Upload)
        if inbox := self._inboxes.get(staged_name(upload.volume, upload.id)):
            await inbox.put(upload.piece, b"".join(request.payloads))
        return Reply()

    async def discard(self, request: Request) -> Reply:
        """Remove the staging volume of a restore that the cluster has refused."""
        upload = codec.structure(request.body, Upload)
        await self._data.remove(staged_name(upload.volume, upload.id))
        return Reply()

    async def _archive(self, inbox: _Inbox, unpacker: Unpacker) -> AsyncIterator[bytes]:
        while piece := await inbox.take():
            await self._space.require("the restored data", engine_bytes=len(piece))
            if content := await asyncio.to_thread(unpacker.unpack, piece):
                yield content
        unpacker.finish()
        yield END

    async def _check_target(self, upload: Upload) -> None:
        if await self._data.labels(upload.volume) is None:
            return
        await self._data.check_plain(upload.volume)
        if not upload.force:
            raise Conflict(
                f"{self._data.node_name} has a volume {upload.volume} already",
                hint="--force replaces all its data; to save that first: "
                f"meshswarm volume backup {upload.volume} FILE",
            )
