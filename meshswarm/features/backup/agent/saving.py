"""Save this node's volumes, paths and images in the repository. No task is stopped for that."""

import asyncio
import os
import re
import shutil
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.agent.volumes import host_folders
from meshswarm.agent.volumes.data import BEFORE, VolumeData, run_in_task, translated
from meshswarm.errors import MeshswarmError, NotFound, Unavailable
from meshswarm.features.backup.agent.archiving import Archiver
from meshswarm.features.backup.repository import ARCHIVE_FILE, save_path, save_stream
from meshswarm.features.backup.restic import Restic
from meshswarm.ids import ServiceId, TaskId
from meshswarm.model.backup import Part, PartKind
from meshswarm.model.backup_messages import SaveOrder
from meshswarm.model.host_data import below, is_path, is_within
from meshswarm.model.postgres import Recovery

PASSES = 3
"""How often live files are read, until a pass sees no change. A pass sends only the difference."""

Blobs = tuple[Sequence[Path], Mapping[str, str]]
"""The files of some images, and why each of the other images is missing."""


@frozen(kw_only=True)
class Saver:
    """Carries out `SaveOrder`s. A node without an engine has neither snapshots nor blobs."""

    data: VolumeData
    runtime_of: Callable[[TaskId], Runtime | None]
    snapshot_of: Callable[[str], AbstractAsyncContextManager[Path]] | None = None
    """Yields the folder with the volumes of a group, as they were at one instant."""
    blobs_of: Callable[[Sequence[str]], AbstractAsyncContextManager[Blobs]] | None = None
    archiver: Archiver | None = None

    async def save(self, restic: Restic, order: SaveOrder) -> list[Part]:
        """Return each part with its snapshot or failure. Raises `Unavailable` to be asked again."""
        if order.unnamed_of is not None:
            return await self._save_unnamed(restic, order, order.unnamed_of)
        done: dict[str, Part] = {}
        async with AsyncExitStack() as held:
            for part in sorted(order.parts, key=lambda part: part.name):
                await held.enter_async_context(self.data.turn(part.name))
                try:
                    if part.name in order.before:
                        await run_in_task(self.runtime_of, order.before[part.name], BEFORE)
                except MeshswarmError as error:
                    done[part.name] = _failed(part, error)
            archiver = self.archiver
            async with AsyncExitStack() as around:
                recoveries: Mapping[str, Recovery] = {}
                if archiver is not None:
                    marks = archiver.around_snapshots(restic, order)
                    recoveries = await around.enter_async_context(marks)
                groups = {
                    group_id: await held.enter_async_context(self.snapshot_of(group_id))
                    for group_id in sorted(set(order.volume_groups.values()))
                    if self.snapshot_of is not None
                }
            for part in (part for part in order.parts if part.name not in done):
                snapshot = groups.get(order.volume_groups.get(part.name, ""))
                try:
                    with translated(self.data.node_name):
                        saved = await self._save(restic, order, part, snapshot)
                    recovery = recoveries.get(part.name)
                    done[part.name] = (
                        archiver.with_wal(saved, recovery) if archiver and recovery else saved
                    )
                except MeshswarmError as error:
                    done[part.name] = _failed(part, error)
        return list(done.values())

    async def _save_unnamed(self, restic: Restic, order: SaveOrder, of: ServiceId) -> list[Part]:
        (slot,), done = order.parts, []
        skipped = order.skipped.get(slot.name, ())
        for target, volume in sorted((await self.data.unnamed_of(of)).items()):
            if any(is_within(target, pattern) for pattern in skipped):
                continue
            path = re.sub(r"[^\w.-]+", "-", target[1:], flags=re.ASCII)
            part = evolve(slot, name=f"{slot.name}.{path}"[:190], target=target)
            own = evolve(order, skipped={part.name: below(target, skipped)})
            try:
                with translated(self.data.node_name):
                    done.append(await self._save_volume(restic, own, part, volume))
            except MeshswarmError as error:
                done.append(_failed(part, error))
        return done

    async def _save(
        self, restic: Restic, order: SaveOrder, part: Part, snapshot: Path | None
    ) -> Part:
        if part.kind is PartKind.IMAGES:
            return await self._save_images(restic, order, part)
        if part.name in order.streamed and self.archiver is not None:
            saved = await self.archiver.save(restic, order, part)
            saved = saved or await self._save_volume(restic, order, part, part.name)
            if saved.is_torn and part.name not in order.archives:
                raise Unavailable(f"PostgreSQL has started while {part.name} was read")
            return saved
        if snapshot is not None:
            skipped = order.skipped.get(part.name, ())
            return await save_path(restic, part, order.tags, snapshot / part.name, skipped)
        return await self._save_volume(restic, order, part, part.name)

    async def _save_volume(self, restic: Restic, order: SaveOrder, part: Part, name: str) -> Part:
        deletion = self.data.next_deletion(name)
        folder = Path(name) if is_path(name) else await self.data.place_of(name)
        if folder is None:
            async with self.data.reading(name) as pieces:
                part = evolve(part, is_archive=True)
                part = await save_stream(restic, part, order.tags, ARCHIVE_FILE, pieces)
        elif not await asyncio.to_thread(folder.exists):
            raise NotFound(f"{folder} is gone from {self.data.node_name}")
        else:
            part = await _save_live(restic, order, part, await asyncio.to_thread(folder.resolve))
        if deletion.is_set():
            raise Unavailable(f"{part.name} was moved or restored while it was read")
        return part

    async def _save_images(self, restic: Restic, order: SaveOrder, part: Part) -> Part:
        """Save the blobs that exist, even if those of some image are lost."""
        if self.blobs_of is None:
            raise Unavailable(f"{self.data.node_name} has no engine")
        folder = restic.folder / "images"
        async with self.blobs_of(order.images) as (blobs, missing):
            try:
                await asyncio.to_thread(_link, blobs, folder)
                part = await save_path(restic, part, order.tags, folder)
            finally:
                await asyncio.to_thread(host_folders.delete, folder)
        return evolve(part, failure="; ".join(missing.values()))


async def _save_live(restic: Restic, order: SaveOrder, part: Part, folder: Path) -> Part:
    skipped = order.skipped.get(part.name, ())
    for _ in range(PASSES):
        began_ns = time.time_ns()
        part = await save_path(restic, part, order.tags, folder, skipped)
        if part.name in order.rebuilt:
            return part
        if not await asyncio.to_thread(host_folders.has_changed, folder, began_ns, skipped):
            return part
    return evolve(part, is_torn=True)


def _link(files: Iterable[Path], folder: Path) -> None:
    host_folders.delete(folder)
    folder.mkdir(parents=True)
    for file in set(files):
        is_same_disk = file.stat().st_dev == folder.stat().st_dev
        (os.link if is_same_disk else shutil.copyfile)(file, folder / file.name)


def _failed(part: Part, error: MeshswarmError) -> Part:
    if isinstance(error, Unavailable):
        raise error
    return evolve(part, failure=error.sentence)
