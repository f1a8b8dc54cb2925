"""Unpack an uploaded backup into a staging volume, beside the volume that it will replace.

The upload lives as long as its stream. Calls bring the numbered pieces, and an empty one ends it.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.volumes.data import MAX_STREAMS, VolumeData
from meshswarm.errors import Conflict, Invalid, NotFound, Unavailable
from meshswarm.features.volume_backups.file import END, Unpacker
from meshswarm.formats import codec
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.volume_backup import PIECES_IN_FLIGHT, SILENCE_S, Upload
from meshswarm.model.volume_transfer import staged_name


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
