"""Keep track of the data that restores have replaced on this node.

The transfer of a restore leaves that data under `retained_name`. Before the transfer begins, the
node saves the restore's row, which says where the data lies and whether it is complete.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from attrs import evolve

from meshswarm.agent.volumes import folders, host_folders
from meshswarm.agent.volumes.data import VolumeData, translated
from meshswarm.errors import Conflict, NotFound
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file
from meshswarm.ids import digest_id
from meshswarm.model.backup import Restore
from meshswarm.model.backup_messages import Replaced
from meshswarm.model.host_data import is_path
from meshswarm.model.volume_transfer import RETAINED_NAME, retained_name, staged_name

MAX_LISTED = 1_000


class ReplacedData:
    """The replaced volumes and paths of a node. The restores' rows are saved in `folder`."""

    def __init__(self, data: VolumeData, folder: Path) -> None:
        self._data, self._folder = data, folder
        self._known: dict[str, Replaced] = {}

    async def note(self, row: Restore) -> None:
        """Remember a restore that is about to replace data."""
        await asyncio.to_thread(self._folder.mkdir, exist_ok=True)
        file = self._folder / f"{row.staging}.cbor"
        earlier = (await asyncio.to_thread(self._rows)).get(row.staging, row)
        if earlier.started_at_ms != row.started_at_ms:
            raise Conflict(f"an earlier restore had the id {row.id}", hint="try again")
        await asyncio.to_thread(replace_file, file, codec.encode(row))

    async def listed(self) -> list[Replaced]:
        """Return the replaced data, the newest first."""
        found = (await self._by_place()).values()
        return sorted(found, key=lambda replaced: -replaced.at_ms)[:MAX_LISTED]

    async def find(self, transfer: str, name: str) -> str:
        """Return the volume or path that has the data. Raises `NotFound`."""
        for place, replaced in (await self._by_place()).items():
            if (replaced.transfer, replaced.name) == (transfer, name):
                return place
        raise NotFound(f"this copy of {name:.100} is gone", hint="meshswarm backup ls")

    async def remove(self, replaced: Replaced) -> None:
        """Delete replaced data, unless a container mounts it."""
        await self._remove(await self.find(replaced.transfer, replaced.name))

    async def _remove(self, place: str) -> None:
        """Delete the data. A mark hides it meanwhile, so that half of it never counts as a copy."""
        if not is_path(place) and await self._data.check_unused(place, may_run=True):
            raise Conflict(f"a service mounts {place}", hint="remove that service first")
        mark = self._folder / f"{digest_id(place)}.deleting"
        with translated(self._data.node_name):
            await asyncio.to_thread(_leave_mark, mark, place)
            if is_path(place):
                await asyncio.to_thread(host_folders.delete, Path(place))
            else:
                with suppress(NotFound):
                    await self._data.empty(place)
                    await self._data.remove(place)
            await asyncio.to_thread(mark.unlink, missing_ok=True)

    def _half_deleted(self) -> set[str]:
        return {str(path.readlink()) for path in self._folder.glob("*.deleting")}

    async def tidy(self, before_ms: int) -> None:
        """Complete interrupted deletions, and delete the rows from before this time without data.

        The data itself never expires: no backup has the last writes before a restore.
        """
        for place in await asyncio.to_thread(self._half_deleted):
            await self._remove(place)
        if not (rows := await asyncio.to_thread(self._rows)):
            return
        volumes = set(await self._data.own_names())
        for row in (restore for restore in rows.values() if restore.started_at_ms < before_ms):
            places = (retained_name(row.folders.get(name, name), row.staging) for name in row.names)
            if not any([await _exists(place, volumes) for place in places]):
                await asyncio.to_thread((self._folder / f"{row.staging}.cbor").unlink)

    def _rows(self) -> dict[str, Restore]:
        files = self._folder.glob("*.cbor")
        with translated(self._data.node_name):
            return {x.stem: codec.decode(x.read_bytes(), Restore, lenient=True) for x in files}

    async def _by_place(self) -> dict[str, Replaced]:
        """Return the data whose transfer has ended. `volume restore` saves no row."""
        volumes, rows = set(await self._data.own_names()), await asyncio.to_thread(self._rows)
        pairs = {(name, key) for key, row in rows.items() for name in row.names}
        pairs |= {
            volume.rpartition(".before-")[::2]
            for volume in volumes
            if RETAINED_NAME.fullmatch(volume)
        }
        found, hidden = {}, await asyncio.to_thread(self._half_deleted)
        for name, key in sorted(pairs):
            live = rows[key].folders.get(name, name) if key in rows else name
            place = retained_name(live, key)
            if place in hidden:
                continue
            if await _exists(place, volumes) and not await _exists(staged_name(live, key), volumes):
                one = Replaced(name=name, transfer=key)
                found[place] = self._known.get(place) or await self._look(place, one, rows.get(key))
        self._known = found
        return found

    async def _look(self, place: str, replaced: Replaced, row: Restore | None) -> Replaced:
        if row is not None:
            paths = row.paths.get(replaced.name, ())
            replaced = evolve(replaced, at_ms=row.started_at_ms, paths=paths)
        folder = Path(place) if is_path(place) else await self._data.place_of(place)
        with translated(self._data.node_name):
            return await asyncio.to_thread(_measured, replaced, folder) if folder else replaced


async def _exists(place: str, volumes: Collection[str]) -> bool:
    return await asyncio.to_thread(Path(place).exists) if is_path(place) else place in volumes


def _leave_mark(mark: Path, place: str) -> None:
    """Create the mark as a symlink, which needs no data block and so fits on a full disk."""
    mark.parent.mkdir(exist_ok=True)
    with suppress(FileExistsError):
        mark.symlink_to(place)
    folders.sync(mark.parent)


def _measured(replaced: Replaced, place: Path) -> Replaced:
    facts = place.stat()
    return evolve(
        replaced,
        at_ms=facts.st_ctime_ns // 10**6,
        size_bytes=folders.size_of(place) if place.is_dir() else facts.st_size,
        paths=tuple(folders.existing(place, replaced.paths)) or replaced.paths,
    )
