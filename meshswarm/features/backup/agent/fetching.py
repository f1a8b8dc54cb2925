"""Fetch the data of a restore, and put it beside the data that it will replace.

Each attempt has its own names, so a late order cannot disturb the next attempt.
"""

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.volumes import folders, host_folders
from meshswarm.agent.volumes.data import VolumeData, translated
from meshswarm.errors import Conflict, Corrupt, Invalid, NotFound
from meshswarm.features.backup.repository import ARCHIVE_FILE, identify, require_outside
from meshswarm.features.backup.restic import Restic, pieces_of
from meshswarm.formats.wording import size
from meshswarm.model.backup import Part, PartKind, Restore
from meshswarm.model.volume_transfer import staged_name

_READING = ("--no-lock", "--no-cache", "--quiet")
"""Reading needs no right to write, and a cache would hide damage in the repository."""

_WITH_HOLES = (0, 15)


@frozen(kw_only=True)
class Fetcher:
    """Fetches and discards the data of restores."""

    data: VolumeData
    space: DiskSpace
    adopt_blobs: Callable[[Path], Awaitable[object]] | None = None

    async def fetch(self, restic: Restic, row: Restore) -> None:
        """Stage all data of the restore's attempt, and wait until it is on the disk."""
        async with self.data.turn(f"restore {row.id}"):
            with translated(self.data.node_name):
                await identify(restic)
                if row.is_drill and not row.trials:
                    for part in row.parts:
                        await _read(restic, part)
                    return
                for folder in row.folders.values():
                    await asyncio.to_thread(require_outside, restic, Path(folder))
                await self._discard(row)
                for name in row.empties:
                    await self._stage_empty(row, name)
                for part in row.parts:
                    await self._stage(restic, row, part)

    async def discard(self, row: Restore) -> None:
        """Remove the staged data of all attempts."""
        async with self.data.turn(f"restore {row.id}"):
            with translated(self.data.node_name):
                await self._discard(row)

    async def _discard(self, row: Restore) -> None:
        for attempt in (evolve(row, attempt=number + 1) for number in range(row.attempt)):
            for name in row.names if row.trials or not row.is_drill else ():
                staged = staged_name(row.folders.get(name, name), attempt.staging)
                if name in row.folders:
                    await asyncio.to_thread(
                        host_folders.discard, Path(row.folders[name]), attempt.staging
                    )
                else:
                    with suppress(NotFound):  # an engine on a full disk removes only empty volumes
                        await self.data.empty(staged)
                        await self.data.remove(staged)

    async def _stage_empty(self, row: Restore, name: str) -> None:
        if name in row.folders:
            await asyncio.to_thread(host_folders.stage_empty, Path(row.folders[name]), row.staging)
        else:
            await self.data.create_own(staged_name(name, row.staging))

    async def _stage(self, restic: Restic, row: Restore, part: Part) -> None:
        what = f"the backup of {part.name}"
        staged = staged_name(row.folders.get(part.name, part.name), row.staging)
        if part.kind is PartKind.IMAGES and self.adopt_blobs is not None:
            await self.space.require(what, data_bytes=part.size_bytes)
            folder = restic.folder / "restored-images"
            await asyncio.to_thread(host_folders.delete, folder)
            await _restore(restic, part, folder)
            await self.adopt_blobs(folder)
            await asyncio.to_thread(host_folders.delete, folder)
        elif part.name in row.folders and not part.is_archive:
            await asyncio.to_thread(_require_room, Path(staged).parent, what, part.size_bytes)
            await _restore(restic, part, Path(staged))
        elif part.name in row.folders or part.kind is not PartKind.DATA:
            raise Conflict(f"{what} cannot be restored in place", hint="use `restic dump`")
        else:
            await self.space.require(what, engine_bytes=part.size_bytes)
            await self.data.create_own(staged)
            await self._fill(restic, part, staged)

    async def _fill(self, restic: Restic, part: Part, volume: str) -> None:
        if part.is_archive:
            cut: Conflict | Invalid | None = None
            dump = restic.running(*_READING, "dump", part.snapshot, f"/{ARCHIVE_FILE}")
            async with dump as process:
                try:
                    await self.data.write(volume, pieces_of(process))
                except (Conflict, Invalid) as error:
                    if process.stdout is None or not process.stdout.at_eof():
                        raise
                    cut = error  # restic has ended, and knows the better reason
            if cut is not None:
                raise cut
        elif (folder := await self.data.place_of(volume)) is not None:
            await _restore(restic, part, folder)
        else:
            raise Conflict(
                "the node cannot reach its engine's folders",
                hint="restore onto a node that runs as root beside its engine",
            )


async def _read(restic: Restic, part: Part) -> None:
    """Let restic read a whole snapshot. It checks each piece against its hash."""
    async with restic.running(*_READING, "dump", part.snapshot, "/") as process:
        async for _ in pieces_of(process):
            pass


async def _restore(restic: Restic, part: Part, place: Path) -> None:
    """Put the only entry of the snapshot at `place`, which is missing or an empty folder."""
    scratch = host_folders.scratch_of(place)
    holes = ("--sparse",) if await restic.version() >= _WITH_HOLES else ()
    await asyncio.to_thread(host_folders.delete, scratch)
    try:
        arguments = ("restore", part.snapshot, "--verify", *holes, f"--target={scratch}")
        await restic.output(*_READING, *arguments)
        await asyncio.to_thread(_move_out, scratch, place)
    finally:
        await asyncio.to_thread(host_folders.delete, scratch)


def _move_out(scratch: Path, place: Path) -> None:
    entries = list(scratch.iterdir())
    if len(entries) != 1 or entries[0].is_symlink():
        raise Corrupt("the snapshot does not have exactly one file or folder")
    entries[0].rename(place)
    folders.sync(place)


def _require_room(folder: Path, what: str, size_bytes: int) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    disk = shutil.disk_usage(folder)
    if disk.free - size_bytes < min(disk.total // 20, 1 << 30):
        raise Conflict(f"{what} needs {size(size_bytes)}, and {folder} has {size(disk.free)} free")
