"""Remove the blobs and images that nobody needs, and fetch those that this node must keep."""

import asyncio
import logging
import time
from contextlib import suppress

from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import MeshswarmError, NotFound, Unavailable
from meshswarm.features.images.agent.blob_cache import BlobCache
from meshswarm.features.images.agent.blob_files import surplus
from meshswarm.features.images.agent.cluster_calls import ClusterCalls
from meshswarm.features.images.agent.engine_store import EngineStore
from meshswarm.features.images.agent.image_transfers import Transfers

log = logging.getLogger(__name__)

UPKEEP_S = 60.0
"""The longest time between two rounds."""


class Upkeep:
    """Removes nothing unless a manager says what must stay."""

    def __init__(
        self,
        cache: BlobCache,
        store: EngineStore,
        cluster: ClusterCalls,
        transfers: Transfers,
        limit_bytes: int,
    ) -> None:
        self._cache, self._store, self._cluster = cache, store, cluster
        self._transfers, self._limit_bytes = transfers, limit_bytes
        self._incomplete: list[str] = []
        self.due = asyncio.Event()
        """Set to begin the next round at once."""

    async def run(self) -> None:
        """Do a round regularly, until cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(UPKEEP_S):
                    await self.due.wait()
            self.due.clear()
            try:
                await self.round()
            except (Unavailable, NotFound) as error:  # no manager, or one of an earlier release
                log.debug("no upkeep of images: %s", error.message)
            except (MeshswarmError, OSError) as error:
                log.warning("the upkeep of images failed: %s", error)

    async def round(self) -> None:
        """Tidy up, then fetch the images that this node must keep, one after the other."""
        await self.tidy()
        for digest in self._incomplete:
            location = await self._cluster.find(digest)
            if location.image is not None:
                await self._transfers.start(location.image, location, loads=False).settled.wait()

    async def tidy(
        self, *, is_thorough: bool = False, is_dry: bool = False
    ) -> tuple[int, list[str]]:
        """Remove what is not needed. Returns the bytes freed, and the names of removed images."""
        # Files are listed before the manager is asked, so its answer covers all of them.
        files = await self._cache.disk.run(self._cache.files.listed, time.time_ns() / 1e9)
        duties = await self._cluster.duties(await self._store.held())
        whole = {file.digest for file in files if file.is_whole}
        self._incomplete = [one for one, blobs in duties.pinned.items() if set(blobs) - whole]
        # So the blobs outlast the end of this node's duty, and the next keeper can fetch them.
        pinned = {blob for blobs in duties.pinned.values() for blob in blobs}
        await self._cache.disk.run(self._cache.files.touch, pinned)
        freed, names = 0, []
        for file in surplus(
            files,
            needed=self._cache.busy | pinned,
            wanted=set(duties.unpinned),
            limit_bytes=self._limit_bytes,
            is_thorough=is_thorough,
        ):
            if file.digest not in self._cache.busy:
                freed += file.size
                if not is_dry:
                    await self._cache.disk.run(self._cache.files.remove, file)
        for digest in duties.obsolete:
            try:
                if removed := await self._store.remove(digest, is_dry=is_dry):
                    names.append(removed[0])
                    freed += removed[1]
            except RuntimeFailure as failure:
                log.warning("cannot remove image=%s: %s", digest, failure.message)
        return freed, names
