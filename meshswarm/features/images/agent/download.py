"""Get the blobs of one image into the cache: from other nodes, or else from the client."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from functools import partial

from meshswarm.errors import Corrupt, MeshswarmError, NotFound, Unavailable
from meshswarm.features.images.agent.blob_cache import BATCH, BlobCache
from meshswarm.features.images.agent.blob_files import PartialBlob
from meshswarm.features.images.agent.cluster_calls import ClusterCalls
from meshswarm.features.images.agent.uploads import Uploads
from meshswarm.formats import codec
from meshswarm.formats.text_codes import ON_NO_NODE
from meshswarm.model.image import Blob, Image, short
from meshswarm.model.image_messages import READ, ImageSource, Location, Read

log = logging.getLogger(__name__)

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
