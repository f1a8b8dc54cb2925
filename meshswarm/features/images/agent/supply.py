"""Give the tasks of this node their images from other nodes."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from meshswarm.agent.disk_space import DiskLow
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.features.images.agent.cluster_calls import ClusterCalls
from meshswarm.features.images.agent.engine_store import EngineStore
from meshswarm.features.images.agent.image_transfer import (
    SILENCE_S,
    Transfer,
    Transfers,
    disk_error,
)
from meshswarm.formats import codec
from meshswarm.model.image import (
    OFFER,
    Image,
    ImageName,
    Location,
    Manifest,
    ManifestRequest,
    platform_of,
    repository_of,
)
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason

REPORT_S = 2.0
"""The time between two reports of a task's progress. Each one is an entry of the cluster's log."""

Report = Callable[[str], None]


async def follow(transfer: Transfer, name: str, report: Report) -> None:
    """Report the progress of a transfer until it is settled."""
    pause_s = REPORT_S / 4
    while True:
        with suppress(TimeoutError):
            async with asyncio.timeout(pause_s):
                await transfer.settled.wait()
            return
        report(transfer.text(name))
        pause_s = REPORT_S


class Supply:
    """Each method returns a name for the container's image and its id, or None.

    They raise only `RuntimeFailure`. `platform` is that of this node.
    """

    def __init__(
        self,
        store: EngineStore,
        cluster: ClusterCalls,
        transfers: Transfers,
        node_name: str,
        platform: str,
    ) -> None:
        self._store, self._cluster, self._transfers = store, cluster, transfers
        self._node, self._platform = node_name, platform

    async def pushed(self, spec: TaskSpec, report: Report) -> tuple[str, str] | None:
        """Get an image of the cluster, or find the earlier copy of an image from a registry."""
        with self._translated():
            location = await self._cluster.find(spec.image_digest)
            if location.image is None:
                copy = await self._store.inspect(self._store.own_name(spec.image_digest))
                is_fit = copy is not None and copy.platform == self._wanted(spec)
                return await self._named(spec, copy.id) if copy and is_fit else None
            built, wanted = location.image.manifest.platform, self._wanted(spec)
            if built != wanted:
                raise RuntimeFailure(
                    Reason.IMAGE_NOT_FOUND,
                    f"{spec.image} is for {built}, and {self._node} needs {wanted}: build it with "
                    f"platform {wanted}, or give the service `platform: {built}`",
                )
            return await self._get(location.image, location, spec, report)

    async def copied(self, spec: TaskSpec, report: Report) -> tuple[str, str] | None:
        """Get an image of a registry from a node that has it."""
        name, digest = str(spec.image), spec.image_digest
        offer = ManifestRequest(
            repository=repository_of(name), digest=digest, platform=self._wanted(spec)
        )
        failure: MeshswarmError | None = None
        with self._translated():
            for source in (await self._cluster.find(digest)).others:
                try:
                    link = await self._cluster.reach(source.id)
                    reply = await link.call(OFFER, codec.unstructure(offer), timeout_s=SILENCE_S)
                    if reply.body is not None:
                        manifest = codec.structure(reply.body, Manifest, lenient=True)
                        names = (ImageName(name=name, is_current=False),)
                        image = Image(digest=digest, manifest=manifest, names=names)
                        return await self._get(image, Location(others=(source,)), spec, report)
                except DiskLow:
                    raise
                except MeshswarmError as error:
                    failure = MeshswarmError(f"{source.name}: {error.message}")
            if failure is not None:
                raise failure
        return None

    def _wanted(self, spec: TaskSpec) -> str:
        return platform_of(
            spec.platform if spec.platform and "/" in spec.platform else self._platform
        )

    async def _get(
        self, image: Image, location: Location, spec: TaskSpec, report: Report
    ) -> tuple[str, str]:
        transfer = self._transfers.start(image, location, loads=True)
        await follow(transfer, str(spec.image), report)
        if not transfer.image_id and transfer.failure is not None:
            raise transfer.failure
        await self._store.publish(image, transfer.image_id)  # the transfer may precede the name
        return await self._named(spec, transfer.image_id)

    async def _named(self, spec: TaskSpec, image_id: str) -> tuple[str, str]:
        return await self._store.reference(spec.image_digest, image_id, str(spec.image)), image_id

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except RuntimeFailure:
            raise
        except Unavailable as error:
            raise RuntimeFailure(Reason.PULL_FAILED, f"no image: {error.message}") from error
        except (MeshswarmError, OSError) as error:
            known = disk_error(error, self._node) if isinstance(error, OSError) else error
            reason = Reason.DISK_FULL if isinstance(known, DiskLow) else Reason.PULL_FAILED
            raise RuntimeFailure(reason, known.message) from error
