"""Run this node's transfers. A transfer goes on when the task or client that began it is gone."""

import asyncio
from functools import partial

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.errors import Unavailable
from meshswarm.features.images.agent.blob_cache import BlobCache
from meshswarm.features.images.agent.cluster_calls import ClusterCalls
from meshswarm.features.images.agent.download import Download
from meshswarm.features.images.agent.engine_store import EngineStore
from meshswarm.features.images.agent.image_transfer import Transfer
from meshswarm.features.images.agent.uploads import Uploads
from meshswarm.model.image import Image
from meshswarm.model.image_messages import Location

MAX_TRANSFERS = 64
"""How many images a node receives at once. Further ones are refused as busy."""


class Transfers:
    """The transfers under way, and the latest ones that have ended."""

    def __init__(
        self,
        cache: BlobCache,
        store: EngineStore,
        cluster: ClusterCalls,
        space: DiskSpace,
        node_name: str,
    ) -> None:
        self.uploads = Uploads(cache)
        self._download = partial(Download, cache=cache, cluster=cluster, uploads=self.uploads)
        self._transfer = partial(Transfer, cache=cache, store=store, space=space, node=node_name)
        self._known: dict[tuple[str, bool], Transfer] = {}
        self._new = asyncio.Queue[tuple[Transfer, bool]]()

    async def run(self) -> None:
        """Carry out transfers until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                transfer, loads = await self._new.get()
                group.create_task(transfer.run(loads=loads), name="image transfer")

    def latest(self, digest: str, *, loads: bool) -> Transfer | None:
        """Return the latest transfer of an image."""
        return self._known.get((digest, loads))

    def start(self, image: Image, location: Location, *, loads: bool) -> Transfer:
        """Return the transfer of an image that is under way, or else a new one."""
        transfer = self.latest(image.digest, loads=loads)
        if transfer is not None and not transfer.is_over:
            if image.version > transfer.download.image.version:
                transfer.download.image, transfer.download.location = image, location
                if not transfer.image_id:  # else it is too late for new names
                    transfer.version = image.version
            return transfer
        if len(self._known) >= MAX_TRANSFERS:
            self._known = {
                key: transfer for key, transfer in self._known.items() if not transfer.is_over
            }
        if len(self._known) >= MAX_TRANSFERS:
            raise Unavailable(f"the node is busy: it receives {MAX_TRANSFERS} images already")
        transfer = self._known[image.digest, loads] = self._transfer(
            self._download(image, location)
        )
        self._new.put_nowait((transfer, loads))
        return transfer
