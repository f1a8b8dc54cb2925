"""Save this node's volumes, paths and images in the repository. No task is stopped for that."""

import asyncio
import os
import shutil
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.agent.volumes import host_folders
from meshswarm.agent.volumes.data import VolumeData, translated
from meshswarm.agent.volumes.dump_commands import BEFORE, run_in_task
from meshswarm.errors import MeshswarmError, NotFound, Unavailable
from meshswarm.features.backup.repository import ARCHIVE_FILE, save_path, save_stream
from meshswarm.features.backup.restic import Restic
from meshswarm.ids import TaskId
from meshswarm.model.backup import Part, PartKind
from meshswarm.model.backup_messages import SaveOrder
from meshswarm.model.host_data import is_path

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
    """Yields the folder with the volumes of a set, as they were at one instant."""
    blobs_of: Callable[[Sequence[str]], AbstractAsyncContextManager[Blobs]] | None = None

    async def save(self, restic: Restic, order: SaveOrder) -> list[Part]:
        """Return each part with its snapshot or failure. Raises `Unavailable` to be asked again."""
        done: dict[str, Part] = {}
        async with AsyncExitStack() as held:
            for part in sorted(order.parts, key=lambda one: one.name):
                await held.enter_async_context(self.data.turn(part.name))
                try:
                    if part.name in order.before:
                        await run_in_task(self.runtime_of, order.before[part.name], BEFORE)
                except MeshswarmError as error:
                    done[part.name] = _failed(part, error)
            sets = {
                set_id: await held.enter_async_context(self.snapshot_of(set_id))
                for set_id in sorted(set(order.volume_sets.values()))
                if self.snapshot_of is not None
            }
            for part in (one for one in order.parts if one.name not in done):
                snapshot = sets.get(order.volume_sets.get(part.name, ""))
                try:
                    with translated(self.data.node_name):
                        done[part.name] = await self._save(restic, order, part, snapshot)
                except MeshswarmError as error:
                    done[part.name] = _failed(part, error)
        return list(done.values())

    async def _save(
        self, restic: Restic, order: SaveOrder, part: Part, snapshot: Path | None
    ) -> Part:
        if part.kind is PartKind.IMAGES:
            return await self._save_images(restic, order, part)
        if snapshot is not None:
            return await save_path(restic, part, order.tags, snapshot / part.name)
        deletion = self.data.next_deletion(part.name)
        folder = Path(part.name) if is_path(part.name) else await self.data.place_of(part.name)
        if folder is None:
            async with self.data.reading(part.name) as pieces:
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
    for _ in range(PASSES):
        began_ns = time.time_ns()
        part = await save_path(restic, part, order.tags, folder)
        if part.name in order.rebuilt:
            return part
        if not await asyncio.to_thread(host_folders.has_changed, folder, began_ns):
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
