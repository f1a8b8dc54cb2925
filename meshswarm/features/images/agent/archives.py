"""Give the tasks of this node the archives of a project's large files. They travel as blobs."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from meshswarm.agent.disk_space import DiskLow, DiskSpace
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.features.images.agent.blob_cache import BlobCache
from meshswarm.features.images.agent.cluster_calls import ClusterCalls
from meshswarm.features.images.agent.image_transfer import disk_error
from meshswarm.features.images.agent.image_transfers import Transfers
from meshswarm.features.images.agent.supply import Report, follow
from meshswarm.model.image import DIGEST
from meshswarm.model.task import Reason


class Archives:
    """Gets archives from the nodes that keep them."""

    def __init__(
        self,
        cache: BlobCache,
        cluster: ClusterCalls,
        transfers: Transfers,
        space: DiskSpace,
        node_name: str,
    ) -> None:
        self._cache, self._cluster, self._transfers = cache, cluster, transfers
        self._space, self._node = space, node_name

    @asynccontextmanager
    async def fetched(self, digest: str, index: int, report: Report) -> AsyncIterator[Path | None]:
        """Yield the file of a whole and checked archive, or None if a user has discarded it.

        The cluster's state must have the log entry `index`. Raises only `RuntimeFailure`.
        """
        try:
            location = await self._cluster.find(digest, index) if DIGEST.fullmatch(digest) else None
            if location is None or location.image is None or not location.image.manifest.files:
                raise NotFound("the cluster does not have the files: deploy the project again")
            image, blob = location.image, location.image.manifest.config
            if image.is_discarded:
                yield None
                return
            with self._cache.expecting((blob,)):
                # Blobs are not synced, so a power cut may have damaged this one.
                await self._cache.disk.run(self._cache.files.drop_if_damaged, blob)
                transfer = self._transfers.start(image, location, loads=False)
                await follow(transfer, image.title, report)
                if transfer.failure is not None:
                    raise transfer.failure
                await self._space.require(image.title, engine_bytes=blob.size)
                yield self._cache.files.path(blob.digest)
        except RuntimeFailure:
            raise
        except (MeshswarmError, OSError) as error:
            known = disk_error(error, self._node) if isinstance(error, OSError) else error
            reason = Reason.DISK_FULL if isinstance(known, DiskLow) else Reason.FILES_UNAVAILABLE
            raise RuntimeFailure(reason, known.message) from error
