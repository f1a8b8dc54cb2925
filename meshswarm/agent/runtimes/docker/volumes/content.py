"""Give a task's volumes the files of its project, before its container is created.

A small folder comes with the task's configs, a large one from the nodes that keep its archive.
Large read-only files get a volume that is named after their digest, and goes with its last user.
"""

import asyncio
import io
import posixpath
import tarfile
import time
import weakref
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path

from attrs import evolve
from docker.utils import version_lt

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers import spec as container_spec
from meshswarm.agent.runtimes.docker.containers.limits import SUBPATH_SINCE
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.volumes.volume_engine import TARGET, Filling
from meshswarm.agent.runtimes.interface import Board, RuntimeFailure
from meshswarm.agent.volumes import folders
from meshswarm.ids import ClusterId, NodeId
from meshswarm.model.file import FileForm
from meshswarm.model.image import PIECE_BYTES, megabytes
from meshswarm.model.task import Reason
from meshswarm.model.volume import FILES_VOLUME, Mount, MountKind
from meshswarm.store.assignments import Assignment

COPY_LABEL = f"{container_spec.PREFIX}project_files"
"""The label of a volume with read-only files. Its value is the id of the node that made it."""

WHOLE_VOLUMES = "/.meshswarm-volumes"
"""Where a container has the volumes of which an old engine binds a part. So they count as used."""

REPORT_S = 2.0
"""The time between two reports of a task's progress."""

Report = Callable[[str], None]
Show = Callable[[Assignment], Awaitable[None]]
"""Makes sure that the engine sees the task's volumes that have a standby."""
Fetched = Callable[[str, int, Report], AbstractAsyncContextManager[Path | None]]
"""Provides the archive with a digest, as known at a log index; None if a user has discarded it."""


class Seeds:
    """Fills this node's volumes. Without `fetched`, tasks with large files fail."""

    def __init__(
        self,
        engine: Engine,
        changes: Calls,
        board: Board,
        cluster_id: ClusterId,
        node_id: NodeId,
    ) -> None:
        self.fetched: Fetched | None = None
        self.follow_edits: Callable[[Assignment], Awaitable[None]] | None = None
        """Gives the volumes that have files already the task's version of the project's folders."""
        self._engine, self._changes, self._board = engine, changes, board
        self._node_id = node_id
        self._labels = container_spec.own_labels(cluster_id, node_id) | {COPY_LABEL: node_id}
        self._promised = Counter[str | None]()
        self._filling = weakref.WeakValueDictionary[str | None, asyncio.Lock]()
        """One lock per volume, so that tasks that share it wait until it is full."""

    @asynccontextmanager
    async def sown(
        self, assignment: Assignment, files: Path, show: Show | None = None
    ) -> AsyncIterator[Assignment]:
        """Fill the task's empty volumes, and yield the task with mounts that this engine knows.

        `files` has the task's configs. Raises `RuntimeFailure`.
        """
        spec = assignment.spec
        seeds = {
            use.target: files / str(number)
            for number, use in enumerate(spec.files)
            if use.form is FileForm.SEED
        }
        names = Counter(self._volume_of(mount).source for mount in spec.mounts)
        self._promised += names
        try:
            if self.follow_edits is not None:
                await self.follow_edits(assignment)
            mounts: list[Mount] = []
            for mount in spec.mounts:
                seed = seeds.get(mount.target)
                is_sown = mount.kind is MountKind.VOLUME and (seed or mount.project_path)
                if is_sown or mount.kind is MountKind.PROJECT:
                    mounts += await self._sow(assignment, mount, seed, show)
                else:
                    mounts.append(mount)
            yield evolve(assignment, spec=evolve(spec, mounts=tuple(mounts)))
        finally:
            self._promised -= names

    async def sweep(self) -> None:
        """Remove the volumes with read-only files that no container has."""
        labels = [f"{key}={value}" for key, value in self._labels.items()]
        for volume in await self._changes.run(self._engine.volumes, labels, True):
            if not self._promised[name := volume["Name"]]:
                async with self._filling.setdefault(name, asyncio.Lock()):
                    await self._changes.finish(self._engine.drop_volume, name)

    def _volume_of(self, mount: Mount) -> Mount:
        if mount.kind is not MountKind.PROJECT:
            return mount
        return Mount(
            kind=MountKind.VOLUME,
            source=f"{FILES_VOLUME}{self._node_id}-{mount.content[-32:]}",
            target=mount.target,
            read_only=True,
            labels=self._labels,
            no_copy=True,
            subpath=mount.subpath,
        )

    async def _sow(
        self, assignment: Assignment, mount: Mount, seed: Path | None, show: Show | None
    ) -> list[Mount]:
        volume = self._volume_of(mount)
        filling = Filling(self._engine, volume, str(assignment.spec.image))
        try:
            async with self._filling.setdefault(volume.source, asyncio.Lock()):
                if mount.content:
                    await self._fill_large(assignment, mount, filling)
                elif seed is not None:
                    await self._changes.run(_fill_small, filling, seed)
                if filling.has_new_folder and show is not None:
                    await show(assignment)
                if not (mount.subpath and mount.project_path):
                    return [volume]
                is_folder = mount.kind is MountKind.VOLUME
                await self._changes.run(
                    partial(filling.require_part, volume.subpath, is_folder=is_folder)
                )
                return await self._changes.run(self._part, volume)
        except (RuntimeFailure, OSError, tarfile.TarError) as error:
            reason = error.reason if isinstance(error, RuntimeFailure) else Reason.NONE
            if reason is Reason.IMAGE_NOT_FOUND:  # the caller pulls the image
                raise
            message = f"the volume {volume.source} at {mount.target} cannot be filled: {error}"
            reason = Reason.MOUNT_FAILED if reason is Reason.NONE else reason
            raise RuntimeFailure(reason, message) from error
        finally:
            self._board.note_pull(assignment.task.id, "")

    async def _fill_large(self, assignment: Assignment, mount: Mount, filling: Filling) -> None:
        # A volume that its service has emptied stays empty.
        is_kept = mount.source in assignment.kept_volumes
        if is_kept and await self._changes.run(filling.is_there):
            return
        if not await self._changes.run(filling.is_needed):
            return
        if self.fetched is None:
            raise RuntimeFailure(Reason.FILES_UNAVAILABLE, "this node gets no files from others")
        task, written = assignment.task, 0
        report = partial(self._board.note_pull, task.id)
        async with self.fetched(mount.content, task.fencing.index, report) as archive:
            if archive is None:
                return

            def pieces() -> Iterator[bytes]:
                nonlocal written
                for piece in (_dated if mount.kind is MountKind.PROJECT else _unchanged)(archive):
                    written += len(piece)
                    yield piece

            def tell() -> None:
                report(f"unpacking {mount.project_path}: {megabytes(written)}")
                timers[0] = loop.call_later(REPORT_S, tell)

            loop = asyncio.get_running_loop()
            timers = [loop.call_later(REPORT_S, tell)]
            try:  # if the task is cancelled the thread goes on, and the next task waits for it
                await self._changes.run(partial(filling.fill, pieces, is_large=True))
            finally:
                timers[0].cancel()

    def _part(self, volume: Mount) -> list[Mount]:
        """Return the mounts that give a container the volume's `subpath` in this engine."""
        if not version_lt(self._engine.traits().api_version, SUBPATH_SINCE[0]):
            return [volume]
        found = self._engine.volume(str(volume.source))
        folder = found and (folders.in_group(found) or found.get("Mountpoint"))
        if not folder:
            raise RuntimeFailure(Reason.MOUNT_FAILED, "the engine does not say where it lies")
        part = Mount(
            kind=MountKind.BIND,
            source=f"{folder}/{volume.subpath}",
            target=volume.target,
            read_only=volume.read_only,
            create_host_path=False,
        )
        elsewhere = f"{WHOLE_VOLUMES}/{volume.target.strip('/').replace('/', '%')}"
        return [part, evolve(volume, target=elsewhere, subpath="", read_only=True, no_copy=True)]


def _unchanged(archive: Path) -> Iterator[bytes]:
    with archive.open("rb", buffering=0) as file:
        while piece := file.read(PIECE_BYTES):
            yield piece


def _dated(archive: Path) -> Iterator[bytes]:
    """Yield the archive with the present time on each file, so that web servers see a change."""
    now_s = time.time_ns() // 10**9
    with tarfile.open(archive, "r:") as members, archive.open("rb") as file:
        for member in members:
            member.mtime = now_s
            yield member.tobuf()
            file.seek(member.offset_data)
            padded = member.size + -member.size % tarfile.BLOCKSIZE
            for left in range(padded, 0, -PIECE_BYTES):
                yield file.read(min(left, PIECE_BYTES))
    yield bytes(2 * tarfile.BLOCKSIZE)


def _fill_small(filling: Filling, archive: Path) -> None:
    content = _below_target(archive.read_bytes())
    filling.fill(lambda: iter((content,)), is_large=False)


def _below_target(archive: bytes) -> bytes:
    """Return the archive with its members below TARGET, and the present time where they lack one.

    The engine sets owner and mode of the folders in an archive, but not of the folder that it
    unpacks into.
    """
    moved = io.BytesIO()
    with (
        tarfile.open(fileobj=io.BytesIO(archive)) as old,
        tarfile.open(fileobj=moved, mode="w") as new,
    ):
        for member in old:
            member.name = posixpath.normpath(f"{TARGET}/{member.name}").lstrip("/")
            member.mtime = member.mtime or time.time_ns() // 10**9
            new.addfile(member, old.extractfile(member) if member.isreg() else None)
    return moved.getvalue()
