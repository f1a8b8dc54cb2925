"""Take the blobs that a client uploads. A node accepts only blobs that a transfer waits for."""

import asyncio
from collections.abc import Callable, Sequence

from attrs import Factory, define

from meshswarm.errors import Unavailable
from meshswarm.features.images.agent.blob_cache import STALL_S, BlobCache, PartialBlob
from meshswarm.model.image import Manifest

MAX_WAITING = 16
"""How many messages of an upload wait for the disk. Further ones are refused, and sent again."""


@define
class _Upload:
    part: PartialBlob
    offset: int
    """Where the next message must begin."""
    waiting: asyncio.Queue[tuple[Sequence[bytes], asyncio.Event]] = Factory(asyncio.Queue)


class Uploads:
    """Hands the pieces in clients' calls to the transfers that wait for them."""

    def __init__(self, cache: BlobCache) -> None:
        self._cache = cache
        self._open: dict[str, _Upload] = {}

    def wanted(self, manifest: Manifest) -> tuple[PartialBlob, int] | None:
        """Return a blob of the image that a client should upload, and from which offset."""
        for blob in manifest.blobs():
            if (upload := self._open.get(blob.digest)) and upload.offset < upload.part.blob.size:
                return upload.part, upload.offset
        return None

    async def receive(self, part: PartialBlob, count: Callable[[int], None]) -> None:
        """Write what clients send until the blob is complete; raise `Unavailable` on a stall."""
        upload = self._open[part.blob.digest] = _Upload(part, part.size)
        try:
            while part.size < part.blob.size:
                async with asyncio.timeout(STALL_S):
                    pieces, taken = await upload.waiting.get()
                taken.set()
                await self._cache.append(part, pieces)
                count(sum(map(len, pieces)))
        except TimeoutError:
            raise Unavailable(f"it sent nothing for {STALL_S:g} s") from None
        finally:
            del self._open[part.blob.digest]
            while not upload.waiting.empty():
                upload.waiting.get_nowait()[1].set()

    async def put(self, digest: str, offset: int, pieces: Sequence[bytes]) -> bool:
        """Pass pieces on. Returns False if they are not the next ones that a transfer needs."""
        upload = self._open.get(digest)
        if upload is None or upload.offset != offset or upload.waiting.qsize() >= MAX_WAITING:
            return False
        upload.offset += sum(map(len, pieces))
        taken = asyncio.Event()
        upload.waiting.put_nowait((pieces, taken))
        await taken.wait()
        return True
