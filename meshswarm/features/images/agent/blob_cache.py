"""Write and read blobs off the event loop. Readers can follow a blob while it arrives."""

import asyncio
import weakref
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.errors import NotFound, Unavailable
from meshswarm.features.images.agent.blob_files import BlobFiles, PartialBlob
from meshswarm.model.image import Blob, short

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
