"""Fetch the data of a restore, and answer the other requests about the repository.

Fetched data is put beside the data that it will replace. Each attempt has its own names, so a late
order cannot disturb the next attempt.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.agent.volumes import folders, host_folders
from meshswarm.agent.volumes.data import VolumeData, run_in_task, translated
from meshswarm.errors import Conflict, Corrupt, Invalid, NotFound
from meshswarm.features.backup.agent.archiving import Databases
from meshswarm.features.backup.agent.copies import LocalCopies
from meshswarm.features.backup.agent.saving import Saver
from meshswarm.features.backup.decide.wal import Batch, needed_for
from meshswarm.features.backup.repository import (
    ARCHIVE_FILE,
    identify,
    open_for,
    require_outside,
    snapshots,
)
from meshswarm.features.backup.restic import Restic, parsed, pieces_of
from meshswarm.formats import codec
from meshswarm.ids import TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_stream
from meshswarm.mesh.requests import Chunk, Request
from meshswarm.model import backup_messages as calls
from meshswarm.model.backup import OriginKind, Part, PartKind, Restore
from meshswarm.model.host_data import is_within, literal
from meshswarm.model.postgres import Goal, Recovery
from meshswarm.model.registry import NeededImage
from meshswarm.model.volume_transfer import staged_name
from meshswarm.model.wal import ArchivedVolume

_READING = ("--no-lock", "--no-cache", "--quiet")
"""Reading needs no right to write, and a cache would hide damage in the repository."""

_WITH_HOLES = (0, 15)


@frozen(kw_only=True)
class Fetcher:
    """Fetches and discards the data of restores."""

    data: VolumeData
    space: DiskSpace
    adopt_blobs: Callable[[Path], Awaitable[object]] | None = None
    copies: LocalCopies | None = None
    databases: Databases | None = None

    async def fetch(self, restic: Restic, row: Restore, image: NeededImage | None = None) -> None:
        """Stage all data of the restore's attempt, and wait until it is on the disk.

        `image` replays WAL if the image of the backup is gone.
        """
        async with self.data.turn(f"restore {row.id}"):
            with translated(self.data.node_name):
                if row.origin is None and not row.is_blank:
                    await identify(restic)
                if row.is_drill and not row.trials:
                    await _read_all(restic, row)
                    return
                for folder in row.folders.values():
                    await asyncio.to_thread(require_outside, restic, Path(folder))
                await self._discard(row)
                await self._check_free(row)
                for name in row.empties:
                    await self._stage_empty(row, name)
                for part in row.parts:
                    if row.origin is None and _replays(row, part):
                        await self._replay(restic, row, part, image)
                    elif row.origin is None:
                        await self._stage(restic, row, part)
                    elif self.copies is None:
                        raise Conflict("the node runs no containers")
                    else:
                        await self.copies.stage(row, row.origin, part)
                if row.swaps and self.copies is not None:
                    await self.copies.replaced.note(row)

    async def discard(self, row: Restore) -> None:
        """Remove the staged data of all attempts."""
        async with self.data.turn(f"restore {row.id}"):
            with translated(self.data.node_name):
                await self._discard(row)
                if row.origin is not None and row.origin.kind is OriginKind.UPLOAD:
                    for name in row.sources.values():
                        await self.data.remove(staged_name(name, row.origin.key))

    async def _discard(self, row: Restore) -> None:
        for attempt in (evolve(row, attempt=number + 1) for number in range(row.attempt)):
            for name in row.names if row.trials or not row.is_drill else ():
                staged = attempt.staged(name)
                if name in row.folders:
                    await asyncio.to_thread(
                        host_folders.discard, Path(row.folders[name]), attempt.staging
                    )
                elif row.preview:
                    await self._discard_of_preview(row, staged)
                else:
                    with suppress(NotFound):  # an engine on a full disk removes only empty volumes
                        await self.data.empty(staged)
                        await self.data.remove(staged)
            if row.opening and row.origin and self.copies is not None:
                await self.copies.pool.close(attempt.staging)

    async def _check_free(self, row: Restore) -> None:
        """Raise `Conflict` if the engine has a volume that a preview would take for its clone."""
        for name in row.names if row.preview else ():
            if await self.data.labels(name) is not None:
                raise Conflict(f"{self.data.node_name} has another volume with the name {name}")

    async def _discard_of_preview(self, row: Restore, name: str) -> None:
        """Remove a volume of a preview. One that this node has not created is somebody else's."""
        if name in await self.data.own_names():
            if name not in row.sources:  # a clone is deleted as a whole
                await self.data.empty(name)
            await self.data.remove(name)

    async def _stage_empty(self, row: Restore, name: str) -> None:
        if name in row.folders:
            await asyncio.to_thread(host_folders.stage_empty, Path(row.folders[name]), row.staging)
        else:
            await self.data.create_own(staged_name(name, row.staging))

    async def _stage(self, restic: Restic, row: Restore, part: Part) -> None:
        what = f"the backup of {row.source_of(part.name)}"
        paths = () if part.is_archive or _replays(row, part) else row.paths.get(part.name, ())
        size_bytes = await _size_of(restic, part, paths) if paths else part.size_bytes
        staged = staged_name(row.folders.get(part.name, part.name), row.staging)
        if part.kind is PartKind.IMAGES and self.adopt_blobs is not None:
            await self.space.require(what, data_bytes=part.size_bytes)
            folder = restic.folder / "restored-images"
            await asyncio.to_thread(host_folders.delete, folder)
            await _restore(restic, part, folder)
            await self.adopt_blobs(folder)
            await asyncio.to_thread(host_folders.delete, folder)
        elif part.name in row.folders and not part.is_archive:
            await asyncio.to_thread(
                host_folders.require_space, Path(staged).parent, what, size_bytes
            )
            await _restore(restic, part, Path(staged), paths)
        elif part.name in row.folders or part.kind is not PartKind.DATA:
            raise Conflict(f"{what} cannot be restored in place", hint="use `restic dump`")
        else:
            await self.space.require(what, engine_bytes=size_bytes)
            await self.data.create_own(staged)
            await self._fill(restic, part, staged, paths)

    async def _replay(
        self, restic: Restic, row: Restore, part: Part, image: NeededImage | None
    ) -> None:
        """Stage the base of a database, and replay its WAL."""
        recovery, databases = part.recovery, self.databases
        if recovery is None or databases is None:
            raise Conflict("the node runs no containers")
        batches, goal = await _batches(restic, recovery, row), _goal_of(recovery, row)
        await self._stage(restic, row, part)
        staged = staged_name(row.folders.get(part.name, part.name), row.staging)
        folder = await self.data.folder_of(staged)
        wal = folder.with_name(f"{folder.name}.wal")
        try:
            needed = ("the WAL", batches[-1].end - batches[0].start)
            await asyncio.to_thread(host_folders.require_space, folder, *needed)
            await asyncio.to_thread(wal.mkdir, 0o700)
            for batch in batches:
                await _restore(restic, evolve(part, snapshot=batch.id), wal / "batch")
                await asyncio.to_thread(_gather, wal / "batch", wal / "all")
            server = await databases.obtainable(recovery.server, image)
            recovery = evolve(recovery, server=server)
            await databases.replay(folder, wal / "all", recovery, goal, batches[-1].end)
        finally:
            await asyncio.to_thread(host_folders.delete, wal)
        if goal.snapshot:
            await databases.stage_snapshot(part.name, goal.snapshot, folder, server)

    async def _fill(self, restic: Restic, part: Part, volume: str, paths: Sequence[str]) -> None:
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
        else:
            await _restore(restic, part, await self.data.folder_of(volume), paths)


def _replays(row: Restore, part: Part) -> bool:
    """Return whether the part needs archived WAL. A snapshot does only for a later goal."""
    return part.recovery is not None and bool(part.recovery.label or row.goal)


def _goal_of(recovery: Recovery, row: Restore) -> Goal:
    is_early = row.goal and not row.goal.position and 0 < row.goal.at_ms <= recovery.at_ms
    return row.goal if row.goal and not is_early else Goal(position=recovery.position)


async def _batches(restic: Restic, recovery: Recovery, row: Restore) -> list[Batch]:
    listed = [
        snapshot.batch
        for snapshot in await snapshots(restic, f"wal={recovery.line}")
        if snapshot.batch
    ]
    return needed_for(recovery, _goal_of(recovery, row), listed)


def _gather(batch: Path, wal: Path) -> None:
    """Move a batch's files among the earlier ones, where the database's user can read them."""
    wal.mkdir(exist_ok=True)
    wal.chmod(0o755)
    for file in batch.iterdir():
        if file.is_file() and not file.is_symlink():
            file.rename(wal / file.name).chmod(0o644)
    host_folders.delete(batch)


async def _read_all(restic: Restic, row: Restore) -> None:
    for part in row.parts:
        batches = await _batches(restic, part.recovery, row) if part.recovery else ()
        for snapshot in (part.snapshot, *(batch.id for batch in batches)):
            await _read(restic, evolve(part, snapshot=snapshot))


async def _read(restic: Restic, part: Part) -> None:
    """Let restic read all of a snapshot. It checks each piece against its hash."""
    async with restic.running(*_READING, "dump", part.snapshot, "/") as process:
        async for _ in pieces_of(process):
            pass


async def _size_of(restic: Restic, part: Part, paths: Sequence[str]) -> int:
    """Return the bytes of these files and folders. Raises `Conflict` if the snapshot lacks one."""
    total, missing = 0, set(paths)
    listing = (*_READING, "--json", "ls", part.snapshot)
    top = parsed((await restic.output(*listing, "/")).splitlines()[-1]).get("path", "")
    async with restic.running(*listing, "--recursive", *(f"{top}/{x}" for x in paths)) as process:
        assert process.stdout is not None
        async for line in process.stdout:
            entry = parsed(line)
            inner = entry.get("path", "")[1:].partition("/")[2]
            missing.discard(inner)
            total += entry.get("size", 0) if any(is_within(inner, path) for path in paths) else 0
    if missing:
        raise Conflict(f"this copy has no file or folder {min(missing)}")
    return total


async def _restore(restic: Restic, part: Part, place: Path, paths: Sequence[str] = ()) -> None:
    """Put the only entry of the snapshot at `place`, which is missing or an empty folder."""
    scratch = host_folders.scratch_of(place)
    holes = ("--sparse",) if await restic.version() >= _WITH_HOLES else ()
    await asyncio.to_thread(host_folders.delete, scratch)
    try:
        arguments = ("restore", part.snapshot, "--verify", *holes, f"--target={scratch}")
        only = (f"--include=/*/{literal(path)}" for path in paths)
        await restic.output(*_READING, *arguments, *only)
        await asyncio.to_thread(_move_out, scratch, place)
    finally:
        await asyncio.to_thread(host_folders.delete, scratch)


def _move_out(scratch: Path, place: Path) -> None:
    entries = list(scratch.iterdir())
    if len(entries) != 1 or entries[0].is_symlink():
        raise Corrupt("the snapshot does not have exactly one file or folder")
    entries[0].rename(place)
    folders.sync(place)


# --- requests about the repository ----------------------------------------------------------------


def serve_repository(
    endpoint: Endpoint,
    folder: Path,
    saver: Saver,
    fetcher: Fetcher,
    runtime_of: Callable[[TaskId], Runtime | None],
) -> None:
    """Register the methods. `folder` is restic's place on this node."""

    def serve[T](method: str, kind: type[T], work: Callable[[T], Awaitable[object]]) -> None:
        async def answer(request: Request) -> AsyncIterator[Chunk]:
            order = codec.decode(b"".join(request.payloads), kind, lenient=True)
            yield Chunk(None, (codec.encode(await work(order)),))

        serve_stream(endpoint, method, answer)

    def on(repository: calls.Repository) -> Restic:
        return Restic(repository, folder)

    def execute(command: calls.TaskCommand) -> Awaitable[None]:
        return run_in_task(runtime_of, command, "the command `restore`")

    serve(calls.OPEN, calls.OpenOrder, lambda order: open_for(on(order.repository), order.series))
    serve(calls.CHECK, calls.Repository, lambda repository: identify(on(repository)))
    serve(calls.UNLOCK, calls.Repository, lambda repository: on(repository).output("unlock"))
    serve(calls.SAVE, calls.SaveOrder, lambda order: saver.save(on(order.repository), order))
    serve(
        calls.FETCH,
        calls.FetchOrder,
        lambda order: fetcher.fetch(on(order.repository), order.restore, order.image),
    )
    serve(calls.EXECUTE, calls.TaskCommand, execute)
    serve(calls.DISCARD, Restore, fetcher.discard)
    if (archiver := saver.archiver) is not None:
        serve(calls.SHIP, calls.ShipOrder, lambda order: archiver.ship(on(order.repository), order))
        serve(calls.RELEASE, ArchivedVolume, archiver.release)
