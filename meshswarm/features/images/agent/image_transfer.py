"""Bring one image to this node: get the missing blobs, load them, and keep the rest if asked to."""

import asyncio
import errno
import logging
from collections.abc import Sequence

from meshswarm.agent.disk_space import DiskLow, DiskSpace
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.features.images.agent.blob_cache import BlobCache
from meshswarm.features.images.agent.download import Download
from meshswarm.features.images.agent.engine_store import EngineStore
from meshswarm.model.image import Blob, short
from meshswarm.model.image_messages import megabytes
from meshswarm.model.task import Reason

log = logging.getLogger(__name__)

LOADS = 3
"""How often a load is tried. The last archive has all layers, as Podman needs it."""


def disk_error(error: OSError, node_name: str) -> Conflict:
    """Return the error for a failed access to the cache."""
    message = f"{node_name} cannot store layers in its data directory: {error.strerror}"
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return DiskLow(message, hint=f"meshswarm prune --node {node_name}")
    return Conflict(message)


class Transfer:
    """One attempt, which all tasks and clients that want the image share."""

    def __init__(
        self, download: Download, cache: BlobCache, store: EngineStore, space: DiskSpace, node: str
    ) -> None:
        self.download = download
        self._cache, self._store, self._space, self._node = cache, store, space, node
        self.version = download.image.version
        self.image_id = ""
        """The image's id in the engine, once the engine has it."""
        self.failure: MeshswarmError | None = None
        self.settled = asyncio.Event()
        """Set once the engine has the image, or the transfer has ended."""
        self.is_over = False
        self._step = "waits for"
        self._total_bytes = self._earlier_bytes = 0

    def text(self, name: str) -> str:
        """Return a sentence about the progress, with this name for the image."""
        if self._step != "gets" or not self.download.source:
            return f"{self._node} {self._step} {name}"
        have = min(self._total_bytes, self._earlier_bytes + self.download.received_bytes)
        amount = f"{megabytes(have)} of {megabytes(self._total_bytes)}"
        return f"{self._node} gets {name} from {self.download.source}: {amount}"

    async def run(self, *, loads: bool) -> None:
        """Carry out the transfer, and note its failure."""
        image = self.download.image
        self.failure = Conflict(f"the transfer of {image.title} to {self._node} was interrupted")
        try:
            is_keeper = self.download.location.is_keeper
            with self._cache.expecting(image.manifest.blobs() if is_keeper else ()):
                if loads:
                    image_id = await self._into_engine()
                    await self._space.sync_images()
                    await self._store.publish(self.download.image, image_id)
                    self.image_id = image_id
                    self.settled.set()
                is_wanted = self.download.has_client or image.manifest.files is not None
                if self.download.location.is_keeper or is_wanted:
                    await self._keep()
            is_whole = loads or image.manifest.files is not None
            self.failure, self._step = None, "has" if is_whole else "keeps the layers of"
        except (MeshswarmError, OSError) as error:
            self.failure = disk_error(error, self._node) if isinstance(error, OSError) else error
            log.warning("cannot get image=%s: %s", image.title, self.failure.message)
        finally:
            self.is_over = True
            self.settled.set()

    async def _into_engine(self) -> str:
        image, problem = self.download.image, "it does not list the image afterwards"
        for attempt in range(1, LOADS + 1):
            # The next node asks at once, and must wait until it is known which blobs will come.
            with self._cache.expecting(image.manifest.blobs()):
                if image_id := await self._store.id_of(image):
                    return image_id
                present = await self._store.present_layers(image.manifest) if attempt < LOADS else 0
            problem = await self._load(present) or problem
        if image_id := await self._store.id_of(image):
            return image_id
        raise Conflict(f"the engine of {self._node} cannot load {image.title}: {problem}")

    async def _load(self, present: int) -> str:
        """Get and load the layers above `present`. Returns a problem that a retry may solve."""
        image = self.download.image
        blobs = image.manifest.blobs(above=present)
        with self._cache.expecting(blobs):
            # The engine needs space for a copy of the archive, and for the unpacked layers.
            await self._get(blobs, image_bytes=2 * sum(blob.size for blob in blobs))
            self._step = "unpacks"
            try:
                await self._store.load(image, present)
            except RuntimeFailure as failure:
                if failure.reason in (Reason.DISK_FULL, Reason.RUNTIME_UNAVAILABLE):
                    raise
                # A base image was pruned meanwhile, or a cached blob has decayed.
                log.warning("cannot load image=%s: %s", image.title, failure.message)
                for blob in blobs:
                    await self._cache.disk.run(self._cache.files.drop_if_damaged, blob)
                return failure.message
        return ""

    async def _keep(self) -> None:
        """Complete the image in the cache. Layers that the engine has are not sent again."""
        image = self.download.image
        self._step = "stores the layers of"
        with self._cache.expecting(image.manifest.blobs()):
            config, *layers = image.manifest.blobs()
            for blob in () if image.manifest.files else (*layers, config):
                if await self._cache.has(blob):
                    continue
                if problem := await self._store.recover(image.digest, blob):
                    log.info("fetching layer=%s: %s", short(blob.digest), problem)
                    break
            await self._get(image.manifest.blobs(), image_bytes=0)

    async def _get(self, blobs: Sequence[Blob], *, image_bytes: int) -> None:
        missing = await self._cache.disk.run(self._cache.files.missing_bytes, blobs)
        if missing or image_bytes:
            what = self.download.title
            await self._space.require(what, image_bytes=image_bytes, data_bytes=missing)
        self._step, self._total_bytes = "gets", sum(blob.size for blob in blobs)
        self._earlier_bytes = self._total_bytes - missing - self.download.received_bytes
        for blob in blobs:
            await self.download.get(blob)
