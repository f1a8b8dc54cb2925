"""Write and read blobs off the event loop. Readers can follow a blob while it arrives."""

import asyncio
import hashlib
import os
import tempfile
import weakref
from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

from attrs import frozen

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.errors import Corrupt, Invalid, NotFound, Unavailable
from meshswarm.model.image import DIGEST, PIECE_BYTES, Blob, short

STALL_S = 60.0
"""How long to wait for a blob while this node receives nothing at all."""

BATCH = 4
"""How many pieces a thread reads or writes in one call."""


class BlobCache:
    """The blobs of this node. `disk` runs the blocking methods of `files`."""

    def __init__(self, folder: Path) -> None:
        self.files = BlobFiles(folder)
        self.disk = Calls("image blobs", 4)
        self._expected = Counter[str]()
        self._read = Counter[str]()
        self._news = asyncio.Event()
        self._writers = weakref.WeakValueDictionary[str, asyncio.Lock]()

    @property
    def busy(self) -> set[str]:
        """Return the digests of the blobs that transfers use at present."""
        return {*self._expected, *self._read}

    async def has(self, blob: Blob) -> bool:
        """Return whether the whole blob is here."""
        return await self.disk.run(self.files.has, blob)

    @contextmanager
    def expecting(self, blobs: Iterable[Blob]) -> Iterator[None]:
        """Let readers wait for these blobs, and keep them from being removed."""
        digests = Counter(blob.digest for blob in blobs)
        self._expected += digests
        try:
            yield
        finally:
            self._expected -= digests
            self.wake_readers()

    @contextmanager
    def reading(self, blobs: Iterable[Blob]) -> Iterator[None]:
        """Keep these blobs from being removed."""
        digests = Counter(blob.digest for blob in blobs)
        self._read += digests
        try:
            yield
        finally:
            self._read -= digests

    def wake_readers(self) -> None:
        """Let waiting readers look at their files again."""
        self._news.set()
        self._news = asyncio.Event()

    @asynccontextmanager
    async def writing(self, blob: Blob) -> AsyncIterator[PartialBlob | None]:
        """Wait for other writers of a blob, and open it. Yields None if the blob is complete."""
        async with self._writers.setdefault(blob.digest, asyncio.Lock()):
            if await self.has(blob):
                yield None
                return
            part = await self.disk.finish(self.files.resume, blob)
            try:
                yield part
            finally:
                part.close()
                self.wake_readers()

    async def append(self, part: PartialBlob, pieces: Sequence[bytes]) -> None:
        """Write the next bytes of a blob."""
        await self.disk.finish(part.append, pieces)
        self.wake_readers()

    async def pieces(self, blob: Blob, offset: int, *, waits: bool) -> AsyncIterator[bytes]:
        """Yield a blob from `offset` on. Raises `NotFound` if it is not here and will not come."""
        missing = NotFound(f"it lacks layer {short(blob.digest)}")
        if not (waits and blob.digest in self._expected) and not await self.has(blob):
            raise missing
        with self.reading((blob,)):
            while offset < blob.size:
                news, is_coming = self._news, waits and blob.digest in self._expected
                pieces = await self.disk.run(self.files.read, blob, offset, BATCH)
                for piece in pieces:
                    offset += len(piece)
                    yield piece
                if not pieces:
                    if not is_coming:
                        raise missing
                    await _next(news)


async def _next(news: asyncio.Event) -> None:
    try:
        async with asyncio.timeout(STALL_S):
            await news.wait()
    except TimeoutError:
        raise Unavailable(f"it received nothing for {STALL_S:g} s") from None


# --- the files of blobs ---------------------------------------------------------------------------
# A whole blob is named `HEX`, and a partial one `HEX.part`. Everything in this section blocks.
# Transfers are not synced. Receivers check the digest, so a power cut only costs a second transfer.

SPARE_S = 600.0
"""How long a node has a blob that it need not keep, so that further nodes can get it there."""

PARTIAL_S = 24 * 3_600.0
"""How long a broken transfer can be resumed."""


@frozen(kw_only=True)
class BlobFile:
    """A file in the folder."""

    name: str
    size: int
    idle_s: float

    @property
    def is_whole(self) -> bool:
        """Return whether the file has its final name."""
        return "." not in self.name

    @property
    def digest(self) -> str:
        """Return the digest of the whole blob."""
        return f"sha256:{self.name.partition('.')[0]}"


class PartialBlob:
    """A blob that is being written. It goes on after the bytes of earlier attempts."""

    def __init__(self, blob: Blob, whole: Path) -> None:
        self.blob, self._whole, self._path = blob, whole, whole.with_suffix(".part")
        self._file = self._path.open("a+b", buffering=0)
        self._file.seek(0)
        self._hash = hashlib.file_digest(self._file, "sha256")
        self.size = self._file.tell()

    def append(self, pieces: Sequence[bytes]) -> None:
        """Write the next bytes. If that fails, empty the file: Raft's log may share a full disk."""
        for piece in pieces:
            rest = piece
            try:
                while rest:
                    rest = rest[self._file.write(rest) :]
            except OSError:
                self._empty()
                raise
            self._hash.update(piece)
            self.size += len(piece)

    def complete(self) -> None:
        """Give the file its final name. If its digest is wrong, empty it and raise `Corrupt`."""
        if Blob(f"sha256:{self._hash.hexdigest()}", self.size) == self.blob:
            self._path.replace(self._whole)
            return
        self._empty()
        raise Corrupt(f"layer {short(self.blob.digest)} came damaged")

    def _empty(self) -> None:
        self._file.truncate(0)
        self._hash, self.size = hashlib.sha256(), 0

    def close(self) -> None:
        """Close the file."""
        self._file.close()


class BlobFiles:
    """The folder, which is created for the first blob."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def create(self) -> None:
        """Create the folder, for this user alone: layers may hold secrets."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)

    def path(self, digest: str) -> Path:
        """Return the path of a complete blob."""
        if not DIGEST.fullmatch(digest):
            raise Invalid(f"{digest!r:.100} is not a digest")
        return self.folder / digest.removeprefix("sha256:")

    def has(self, blob: Blob) -> bool:
        """Return whether the whole blob is here, and note it as used."""
        try:
            os.utime(self.path(blob.digest))
            return self.path(blob.digest).stat().st_size == blob.size
        except FileNotFoundError:
            return False

    def touch(self, digests: Iterable[str]) -> None:
        """Note these blobs as used."""
        for digest in digests:
            with suppress(FileNotFoundError):
                os.utime(self.path(digest))

    def missing_bytes(self, blobs: Iterable[Blob]) -> int:
        """Return how many bytes of these blobs are still to come."""
        total = 0
        for blob in blobs:
            if not self.has(blob):
                part = self.path(blob.digest).with_suffix(".part")
                total += blob.size
                with suppress(FileNotFoundError):
                    total -= min(blob.size, part.stat().st_size)
        return total

    def drop_if_damaged(self, blob: Blob) -> None:
        """Hash a complete blob, and remove it if its digest is wrong."""
        path = self.path(blob.digest)
        with suppress(FileNotFoundError), path.open("rb") as file:
            if hashlib.file_digest(file, "sha256").hexdigest() != path.name:
                path.unlink()

    def resume(self, blob: Blob) -> PartialBlob:
        """Open a blob for writing."""
        self.create()
        return PartialBlob(blob, self.path(blob.digest))

    def add(self, blob: Blob, pieces: Iterable[bytes]) -> None:
        """Write a blob whose digest is checked already."""
        whole = self.path(blob.digest)
        handle, name = tempfile.mkstemp(dir=self.folder, prefix=f"{whole.name}.")
        try:
            with os.fdopen(handle, "wb") as file:
                file.writelines(pieces)
            Path(name).replace(whole)
        finally:
            Path(name).unlink(missing_ok=True)

    def adopt(self, path: Path) -> bool:
        """Move a file of the same file system here, and return True, if its name is its digest."""
        if path.is_symlink() or not path.is_file():
            return False
        with path.open("rb") as file:
            if hashlib.file_digest(file, "sha256").hexdigest() != path.name:
                return False
            os.fsync(file.fileno())  # no other node may have a copy yet
        self.create()
        os.utime(path)
        path.replace(self.folder / path.name)
        return True

    def read(self, blob: Blob, offset: int, count: int) -> list[bytes]:
        """Return up to `count` pieces of a blob, even if partial; none if it ends at `offset`."""
        whole = self.path(blob.digest)
        # The partial file may get its final name between two attempts.
        for path in (whole, whole.with_suffix(".part"), whole):
            with suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
                file.seek(offset)
                return [piece for _ in range(count) if (piece := file.read(PIECE_BYTES))]
        return []

    def listed(self, now_s: float) -> list[BlobFile]:
        """Return all files."""
        files = []
        for path in self.folder.glob("*"):
            with suppress(FileNotFoundError):
                found = path.stat()
                idle_s = max(0.0, now_s - found.st_mtime)
                files.append(BlobFile(name=path.name, size=found.st_size, idle_s=idle_s))
        return files

    def remove(self, file: BlobFile) -> None:
        """Remove a file."""
        (self.folder / file.name).unlink(missing_ok=True)


def surplus(
    files: Sequence[BlobFile],
    *,
    needed: Collection[str],
    wanted: Collection[str],
    limit_bytes: int,
    is_thorough: bool,
) -> list[BlobFile]:
    """Return the files to remove. `needed` blobs always stay, `wanted` ones within the limit.

    Others go once they are old, or with `is_thorough` at once. The least recently used go first.
    """
    total, chosen = sum(file.size for file in files), []
    for file in sorted(files, key=lambda file: (file.digest in wanted, -file.idle_s)):
        is_old = is_thorough or file.idle_s > (SPARE_S if file.is_whole else PARTIAL_S)
        is_spare = is_old and file.digest not in wanted
        if file.digest not in needed and (is_spare or total > limit_bytes):
            chosen.append(file)
            total -= file.size
    return chosen
