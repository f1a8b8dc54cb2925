"""Bring images to this node: get the missing blobs from nodes or a client, and load them.

A transfer goes on when the task or client that began it is gone.
"""

import asyncio
import errno
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial

from meshswarm.agent.disk_space import DiskLow, DiskSpace
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import Conflict, Corrupt, MeshswarmError, NotFound, Unavailable
from meshswarm.features.images.agent.blob_cache import BATCH, BlobCache, PartialBlob
from meshswarm.features.images.agent.cluster_calls import ClusterCalls
from meshswarm.features.images.agent.engine_store import EngineStore
from meshswarm.features.images.agent.uploads import Uploads
from meshswarm.formats import codec
from meshswarm.formats.text_codes import ON_NO_NODE
from meshswarm.model.image import READ, Blob, Image, ImageSource, Location, Read, megabytes, short
from meshswarm.model.task import Reason

log = logging.getLogger(__name__)

# --- the transfer of one image --------------------------------------------------------------------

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


# --- all transfers of this node -------------------------------------------------------------------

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


# --- getting blobs into the cache: from other nodes, or else from the client ----------------------

PAUSES_S = (0.2, 1.0, 3.0, 6.0)
"""The pauses between rounds over all sources that bring nothing. Then the download fails."""

SILENCE_S = 900.0
"""How long a source may be silent. It may have to export the image from its engine first."""

CLIENT = "the client"

Attempt = Callable[[PartialBlob], Awaitable[None]]


class Download:
    """Tries one source after the other. Each one goes on at the byte where the last one ended."""

    def __init__(
        self,
        image: Image,
        location: Location,
        cache: BlobCache,
        cluster: ClusterCalls,
        uploads: Uploads,
    ) -> None:
        self.image, self.location = image, location
        self._cache, self._cluster, self._uploads = cache, cluster, uploads
        self.has_client = False
        """Whether a client offers to upload blobs."""
        self.source = ""
        """The name of the source that sent the last bytes."""
        self.received_bytes = 0
        self._unreachable: set[str] = set()

    @property
    def title(self) -> str:
        """Return the name of the image or the project's path for messages."""
        return f"{'the copy of' if self.image.manifest.files else 'image'} {self.image.title}"

    async def get(self, blob: Blob) -> None:
        """Return once the cache has the blob. Raises `NotFound` if no source sends it."""
        async with self._cache.writing(blob) as part:
            if part is None:
                return
            problems: dict[str, str] = {}
            failures, furthest = 0, part.size
            while not await self._round(part, problems, is_first=not failures):
                if part.size > furthest:
                    failures, furthest = 0, part.size
                if failures == len(PAUSES_S):
                    raise self._lost(problems)
                await asyncio.sleep(PAUSES_S[failures])
                if await self._cache.has(blob):  # it came from a backup or the engine meanwhile
                    return
                failures += 1
                self._unreachable.clear()
                if self.location.image is not None:
                    fresh = await self._cluster.find(self.image.digest)
                    self.location = fresh if fresh.image else self.location

    def _lost(self, problems: dict[str, str]) -> NotFound:
        why = "; ".join(f"{name}: {problem}" for name, problem in sorted(problems.items())[:3])
        advice = ": push it again" if self.location.image else ""
        if self.image.manifest.files is not None:
            advice = ": deploy the project again"
        return NotFound(f"{self.title} {ON_NO_NODE}{advice} ({why or 'no other node is up'})")

    async def _round(self, part: PartialBlob, problems: dict[str, str], *, is_first: bool) -> bool:
        for name, attempt in self._attempts(is_first=is_first):
            offset = part.size
            try:
                if part.size < part.blob.size:
                    await attempt(part)
                await self._cache.disk.finish(part.complete)
            except MeshswarmError as error:
                problems[name] = error.message
                if isinstance(error, Corrupt):
                    what = f"{error.message} from {name}, and is fetched again"
                    await self._cluster.report_damage(what)
                elif isinstance(error, Unavailable):
                    self._unreachable.add(name)
            else:
                log.info("got layer=%s from=%s offset=%d", short(part.blob.digest), name, offset)
                return True
        return False

    def _attempts(self, *, is_first: bool) -> Iterator[tuple[str, Attempt]]:
        """Yield the sources. In the first round no node exports from its engine."""
        upstream = self.location.upstream
        for source in (*upstream, *self.location.others):
            if source.name not in self._unreachable:
                waits, insists = source in upstream and not self.has_client, not is_first
                yield source.name, partial(self._from_node, source, waits=waits, insists=insists)
        if self.has_client:
            yield CLIENT, self._from_client

    async def _from_client(self, part: PartialBlob) -> None:
        try:
            await self._uploads.receive(part, partial(self._count, CLIENT))
        except Unavailable:
            self.has_client = False
            raise

    async def _from_node(
        self, source: ImageSource, part: PartialBlob, *, waits: bool, insists: bool
    ) -> None:
        read = Read(
            image=self.image.digest,
            blob=part.blob,
            offset=part.size,
            is_offered=self.location.image is None,
            waits=waits,
            insists=insists,
        )
        link, clock = await self._cluster.reach(source.id), asyncio.get_running_loop().time
        pieces: list[bytes] = []
        try:
            async with (
                asyncio.timeout(SILENCE_S) as silence,
                link.stream(READ, codec.unstructure(read)) as chunks,
            ):
                async for chunk in chunks:
                    pieces += chunk.payloads
                    size = sum(map(len, pieces))
                    if len(pieces) >= BATCH or part.size + size >= part.blob.size:
                        await self._cache.append(part, pieces)
                        self._count(source.name, size)
                        pieces = []
                        silence.reschedule(clock() + SILENCE_S)
                    if part.size >= part.blob.size:
                        return
        except TimeoutError:
            raise Unavailable(f"it sent nothing for {SILENCE_S:g} s") from None
        raise Unavailable("it sent only a part of a layer")

    def _count(self, source: str, size: int) -> None:
        self.source = source
        self.received_bytes += size
