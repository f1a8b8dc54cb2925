"""Answer a deploy's calls about the volumes of folders, and follow the tasks that start."""

import asyncio
import logging
import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from weakref import WeakValueDictionary

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.volumes.data import VolumeData, translated
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.features.project_folders import messages
from meshswarm.features.project_folders.agent.on_disk import FolderOnDisk
from meshswarm.features.project_folders.messages import Asked, Step, check_paths, packed, unpacked
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.volume import SENT_LABEL, MountKind
from meshswarm.store.assignments import Assignment
lazy from meshswarm.features.project_folders.agent.in_engine import FolderInEngine

log = logging.getLogger(__name__)

ABANDONED_S = 3_600
"""The time after which the next upload deletes one that no deploy has applied."""


class FolderServer:
    """Works on one volume at a time. `uploads` is a folder for contents on their way."""

    def __init__(self, data: VolumeData, space: DiskSpace, uploads: Path) -> None:
        self._data, self._space, self._uploads = data, space, uploads
        self._calls = Calls("folder edits", 4)
        self._turns = WeakValueDictionary[str, asyncio.Lock]()

    def serve(self, endpoint: Endpoint) -> None:
        """Register the methods."""
        serve_call(endpoint, messages.LOOK, self.look)
        serve_call(endpoint, messages.UPLOAD, self.upload)
        serve_call(endpoint, messages.APPLY, self.apply)
        serve_call(endpoint, messages.RETURN, self.go_back)

    async def look(self, request: Request) -> Reply:
        """Answer with a packed `Seen`, or with nothing if this node lacks the volume."""
        volume = codec.structure(request.body, Asked).volume
        if await self._data.labels(volume) is None:
            return Reply(None)
        folder = await self._folder(volume)

        def work() -> bytes:
            check_paths(paths := unpacked(request.payloads, list[str]))
            return packed(folder.look(paths))

        return Reply(None, (await self._in_turn(volume, work),))

    async def upload(self, request: Request) -> Reply:
        """Add the payloads to the contents of a later `apply`."""
        asked, size = codec.structure(request.body, Asked), sum(map(len, request.payloads))
        what = f"the edits in {asked.volume}"
        await self._space.require(what, data_bytes=size, engine_bytes=asked.offset + size)
        await self._in_turn(asked.volume, lambda: self._collect(asked, request.payloads))
        return Reply(None)

    async def apply(self, request: Request) -> Reply:
        """Carry out a `Step` with the uploaded contents."""
        asked = codec.structure(request.body, Asked)
        folder, upload = await self._folder(asked.volume), self._upload_of(asked)

        def work() -> None:
            step = unpacked(request.payloads, Step)
            check_paths([change.path for change in step.changes])
            try:
                with open(upload if upload.exists() else os.devnull, "rb") as contents:
                    folder.apply(step, contents)
            finally:
                upload.unlink(missing_ok=True)

        await self._in_turn(asked.volume, work)
        return Reply(None)

    async def go_back(self, request: Request) -> Reply:
        """Take the volume to an earlier version. Answer whether it has that version now."""
        asked = codec.structure(request.body, Asked)
        if not isinstance(folder := await self._folder(asked.volume), FolderOnDisk):
            return Reply(False)
        return Reply(await self._in_turn(asked.volume, lambda: folder.go_to(asked.mark)))

    async def follow(self, assignment: Assignment) -> None:
        """Give the volumes of a task that starts its version of their folders, as in a rollback.

        A failure does not keep the task from starting. The next deploy compares the files again.
        """
        spec, service = assignment.spec, assignment.task.service_name
        names = {str(mount.source) for mount in spec.mounts if mount.kind is MountKind.VOLUME}
        for volume in sorted(filter(messages.VOLUME.fullmatch, names)):
            try:
                await self._follow(volume, service, spec.labels.get(SENT_LABEL + volume, ""))
            except MeshswarmError as error:
                log.warning("%s starts with %s as it is: %s", service, volume, error.message)

    async def _follow(self, volume: str, service: str, mark: str) -> None:
        is_there = await self._data.labels(volume) is not None
        if is_there and isinstance(folder := await self._folder(volume), FolderOnDisk):
            await self._in_turn(volume, lambda: folder.follow(service, mark))

    async def _folder(self, volume: str) -> FolderOnDisk | FolderInEngine:
        await self._data.check_plain(volume)
        place = await self._data.place_of(volume)
        return FolderOnDisk(place) if place else FolderInEngine(await self._data.engine(), volume)

    async def _in_turn[T](self, volume: str, work: Callable[[], T]) -> T:
        async with self._turns.setdefault(volume, asyncio.Lock()):
            with translated(f"{volume} on {self._data.node_name}"):
                return await self._calls.finish(work)

    def _upload_of(self, asked: Asked) -> Path:
        return self._uploads / f"{asked.volume}.{asked.upload}"

    def _collect(self, asked: Asked, pieces: Sequence[bytes]) -> None:
        self._uploads.mkdir(mode=0o700, exist_ok=True)
        for old in () if asked.offset else self._uploads.iterdir():
            if old.stat().st_mtime < time.time_ns() / 10**9 - ABANDONED_S:
                old.unlink()
        with self._upload_of(asked).open("ab") as file:
            if file.tell() != asked.offset:
                raise Conflict("a part of the upload was lost", hint="deploy again")
            file.writelines(pieces)
