"""Keep backups as files in a folder. The folder is the only list of them.

*Invariant:* a file gets its name once it is checked and durable. Only then are older ones removed.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, AsyncIterable, Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, TypeVar
from weakref import WeakValueDictionary

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.errors import Conflict, NotFound
from meshswarm.features.volume_backups.file import PIECE_BYTES, Unpacker
from meshswarm.model.volume_backup import BACKUP_NAME, KeptBackup, name_parts

T = TypeVar("T")

SYNC_BYTES = 16 << 20
"""How much is written between syncs. A single large sync would delay a manager's journal."""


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

    async def read(self, name: str) -> AsyncGenerator[bytes, None]:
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
        folder = os.open(self._folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(folder)
        finally:
            os.close(folder)
        volume = name_parts(newest)[0]
        names = [one.name for one in reversed(self._listed()) if one.name != newest]
        for name in [one for one in names if name_parts(one)[0] == volume][count - 1 :]:
            self._path(name).unlink(missing_ok=True)

    def _listed(self) -> list[KeptBackup]:
        found = []
        for path in self._folder.glob("*.tar"):
            if BACKUP_NAME.fullmatch(path.stem):
                with suppress(FileNotFoundError):  # removed meanwhile
                    size = path.stat().st_size
                    found.append(KeptBackup(name=path.stem, size_bytes=size, path=str(path)))
        return sorted(found, key=lambda one: name_parts(one.name))

    async def _existing(self, name: str) -> Path:
        if not await self._call(self._path(name).exists):
            raise NotFound(
                f"{self._node_name} keeps no backup {name}", hint="meshswarm volume backups ls"
            )
        return self._path(name)

    def _path(self, name: str) -> Path:
        name_parts(name)  # refuses names that lead out of the folder
        return self._folder / f"{name}.tar"

    async def _call(self, work: Callable[..., T], *arguments: object) -> T:
        try:
            return await self._disk.finish(work, *arguments)
        except OSError as error:
            where = f"{self._node_name} cannot use {self._folder}"
            raise Conflict(f"{where}: {error.strerror}") from error
