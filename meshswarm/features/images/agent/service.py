"""Connect the parts of this package, and answer the calls of clients and other agents."""

import asyncio
import logging
import os
import platform
import time
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

from attrs import evolve

from meshswarm.agent.disk_space import DiskLow, DiskSpace
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.images.image_engine import EngineImage, ImageEngine
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.settings import AgentIdentity
from meshswarm.errors import Conflict, Corrupt, Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.features.images.agent.blob_cache import BlobCache, surplus
from meshswarm.features.images.agent.cluster_calls import ClusterCalls
from meshswarm.features.images.agent.engine_store import EngineStore
from meshswarm.features.images.agent.image_transfer import Transfer, Transfers, disk_error
from meshswarm.features.images.agent.supply import Report, Supply, follow
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call, serve_stream
from meshswarm.mesh.requests import Chunk, Reply, Request, in_parts
from meshswarm.model.image import (
    DIGEST,
    EXPORT,
    FETCH,
    INVENTORY,
    KEEP,
    OFFER,
    PUT,
    READ,
    TIDY,
    Blob,
    Fetch,
    Inventory,
    Manifest,
    ManifestRequest,
    Progress,
    Read,
    short,
)
from meshswarm.model.task import Reason
from meshswarm.pacing.waiting import wait_at_most

log = logging.getLogger(__name__)

LOOKS_S = (0.002, 0.003, 0.005, *(0.02,) * 25)
"""The pauses after which a client's question looks for news of a transfer. Then it is answered."""

MAX_OFFERS = 256
"""How many manifests of images from registries are remembered. Then the oldest is forgotten."""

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
        pulled: PulledImages | None = None,
    ) -> None:
        self._cache, self._store, self._cluster = cache, store, cluster
        self._transfers, self._limit_bytes, self._pulled = transfers, limit_bytes, pulled
        self._incomplete: list[str] = []
        self.due = asyncio.Event()
        """Set to begin the next round at once."""

    async def run(self) -> None:
        """Do a round regularly, until cancelled."""
        while True:
            await wait_at_most(UPKEEP_S, self.due.wait())
            self.due.clear()
            try:
                await self.round()
            except Unavailable as error:  # no manager serves this node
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
        if self._pulled is not None:
            await self._pulled.expire()

    async def tidy(
        self, *, is_thorough: bool = False, is_dry: bool = False
    ) -> tuple[int, list[str]]:
        """Remove what is not needed. Returns the bytes freed, and the names of removed images."""
        # Files are listed before the manager is asked, so its answer covers all of them.
        files = await self._cache.disk.run(self._cache.files.listed, time.time_ns() / 1e9)
        duties = await self._cluster.duties(await self._store.held())
        whole = {file.digest for file in files if file.is_whole}
        self._incomplete = [name for name, blobs in duties.pinned.items() if set(blobs) - whole]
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


class ImageService:
    """Everything that an agent does for images. `supply` and `archives` serve its tasks."""

    def __init__(
        self,
        engine: ImageEngine,
        cluster: ClusterCalls,
        space: DiskSpace,
        identity: AgentIdentity,
        folder: Path,
        cache_bytes: int,
    ) -> None:
        self._engine, self._cluster, self._node = engine, cluster, identity.name
        self._cache = BlobCache(folder / "blobs")
        self.blob_folder = self._cache.files.folder
        """The folder of the whole blobs. Each file's name is its SHA-256."""
        self._store = EngineStore(engine, self._cache, space, folder / "names", identity.cluster_id)
        self.give_away = self._store.give_away
        self._transfers = Transfers(self._cache, self._store, cluster, space, self._node)
        self.pulled = PulledImages(engine, cluster, folder / "pulled")
        self.upkeep = Upkeep(
            self._cache, self._store, cluster, self._transfers, cache_bytes, self.pulled
        )
        own = f"linux/{platform.machine()}"
        self.supply = Supply(self._store, cluster, self._transfers, self._node, own)
        self.archives = Archives(self._cache, cluster, self._transfers, space, self._node)
        self._offers: dict[str, Manifest] = {}
        self._offering = asyncio.Lock()

    def serve(self, endpoint: Endpoint) -> None:
        """Register the methods. `features.images.access` says who may call them."""
        serve_call(endpoint, FETCH, self._fetch)
        serve_call(endpoint, PUT, self._put)
        serve_call(endpoint, EXPORT, self._export)
        serve_call(endpoint, OFFER, self._offer)
        serve_call(endpoint, TIDY, self._tidy)
        serve_call(endpoint, INVENTORY, self._inventory)
        serve_call(endpoint, KEEP, self._keep)
        serve_stream(endpoint, READ, self._read)

    async def run(self) -> None:
        """Work until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._transfers.run(), name="image transfers")
                group.create_task(self.upkeep.run(), name="image upkeep")
        finally:
            self._engine.close()

    @asynccontextmanager
    async def held(
        self, digests: Sequence[str]
    ) -> AsyncIterator[tuple[list[Path], dict[str, str]]]:
        """Get and check all blobs of these images, and keep them until the context ends.

        Yields the files of the complete images, and the reason for each digest that is missing.
        Only a manager may get every image.
        """
        paths: set[Path] = set()
        missing: dict[str, str] = {}
        checked: set[Blob] = set()
        with ExitStack() as holds:
            for digest in dict.fromkeys(digests):
                try:
                    paths.update(await self._hold(digest, holds, checked))
                except MeshswarmError as error:
                    missing[digest] = error.message
                except OSError as error:
                    missing[digest] = disk_error(error, self._node).message
            yield sorted(paths), missing

    async def _hold(self, digest: str, holds: ExitStack, checked: set[Blob]) -> list[Path]:
        location = evolve(await self._cluster.find(digest), is_keeper=True)
        if location.image is None:
            raise NotFound(f"the cluster has no image {short(digest)}")
        blobs, files = location.image.manifest.blobs(), self._cache.files
        holds.enter_context(self._cache.reading(blobs))
        for blob in set(blobs) - checked:
            await self._cache.disk.run(files.drop_if_damaged, blob)
            checked.add(blob)
        # A transfer that is under way may have passed a damaged blob already.
        for _ in range(2):
            transfer = self._transfers.start(location.image, location, loads=False)
            await transfer.settled.wait()
            if await self._cache.disk.run(all, map(files.has, blobs)):
                return [files.path(blob.digest) for blob in blobs]
            if transfer.failure is not None:
                raise transfer.failure
        raise NotFound(f"layers of {location.image.title} vanished from {self._node}")

    async def adopt(self, folder: Path) -> None:
        """Move the blobs that a backup restored into `folder`, on the same file system, here.

        :raises Corrupt: if files are damaged. They stay in `folder`; all others are moved.
        """
        disk, files = self._cache.disk, self._cache.files
        try:
            paths = await disk.run(lambda: sorted(folder.iterdir()))
            damaged = [path.name for path in paths if not await disk.finish(files.adopt, path)]
        except OSError as error:
            raise disk_error(error, self._node) from error
        finally:
            self._cache.wake_readers()
        if damaged:
            raise Corrupt(
                f"restored layers are damaged: {len(damaged)} of {len(paths)}, "
                f"such as {damaged[0]!r:.80}",
                hint="restore an earlier backup, or push the images again",
            )

    async def _fetch(self, request: Request) -> Reply:
        fetch: Fetch = codec.structure(request.body, Fetch, lenient=True)
        transfer = await self._transfer_for(fetch)
        download, uploads = transfer.download, self._transfers.uploads
        download.has_client |= fetch.can_upload
        for pause_s in LOOKS_S if fetch.waits else ():
            if transfer.is_over or (fetch.can_upload and uploads.wanted(download.image.manifest)):
                break
            await asyncio.sleep(pause_s)
        is_over = transfer.is_over and transfer.version >= fetch.version
        if is_over and transfer.failure is not None:
            raise Conflict(transfer.failure.message, hint=transfer.failure.hint)
        part, offset = uploads.wanted(download.image.manifest) or (None, 0)
        progress = Progress(
            text=transfer.text("a copy" if download.image.manifest.files else "the image"),
            is_done=is_over,
            received_bytes=download.received_bytes,
            wanted=part.blob if part else None,
            offset=offset,
        )
        return Reply(codec.unstructure(progress))

    async def _transfer_for(self, fetch: Fetch) -> Transfer:
        transfer = self._transfers.latest(fetch.digest, loads=fetch.loads)
        if transfer is not None and transfer.version >= fetch.version:
            return transfer
        location = await self._cluster.find(fetch.digest, fetch.version)
        if location.image is None:
            raise NotFound(f"the cluster has no image {short(fetch.digest)}", hint="push it again")
        return self._transfers.start(location.image, location, loads=fetch.loads)

    async def _put(self, request: Request) -> Reply:
        digest, offset = codec.structure(request.body, tuple[str, int])
        return Reply(await self._transfers.uploads.put(digest, offset, request.payloads))

    async def _read(self, request: Request) -> AsyncIterator[Chunk]:
        read: Read = codec.structure(request.body, Read, lenient=True)
        if read.offset < 0:
            raise Invalid("an offset must not be negative")
        offered = self._offers.get(read.image)
        if read.is_offered and (offered is None or read.blob not in offered.blobs()):
            raise NotFound(f"it has not offered layer {short(read.blob.digest)}")
        try:
            if read.insists:
                await self._cache.disk.run(self._cache.files.drop_if_damaged, read.blob)
                if not await self._cache.has(read.blob):
                    problem = await self._store.recover(read.image, read.blob)
                    if problem and not read.waits:
                        raise NotFound(f"layer {short(read.blob.digest)}: {problem}")
            async for piece in self._cache.pieces(read.blob, read.offset, waits=read.waits):
                yield Chunk(None, (piece,))
        except OSError as error:
            raise disk_error(error, self._node) from error

    async def _export(self, request: Request) -> Reply:
        name: str = codec.structure(request.body, str)
        found = await self._store.inspect(name)
        if found is None:
            raise NotFound(f"there is no image {name} in the engine of {self._node}")
        return Reply([codec.unstructure(await self._exported(found, name)), found.id])

    async def _offer(self, request: Request) -> Reply:
        offer: ManifestRequest = codec.structure(request.body, ManifestRequest, lenient=True)
        copy, pulled = self._store.own_name(offer.digest), f"{offer.repository}@{offer.digest}"
        found = await self._store.inspect(pulled) or await self._store.inspect(copy)
        if found is None or found.platform != offer.platform:
            return Reply(None)
        async with self._offering:
            manifest, files = self._offers.get(offer.digest), self._cache.files
            blobs = manifest.blobs() if manifest else ()
            missing = await self._cache.disk.run(files.missing_bytes, blobs)
            if manifest is None or missing:
                manifest = self._offers[offer.digest] = await self._exported(
                    found, offer.repository
                )
            if len(self._offers) > MAX_OFFERS:
                del self._offers[next(iter(self._offers))]
        return Reply(codec.unstructure(manifest))

    async def _exported(self, found: EngineImage, name: str) -> Manifest:
        try:
            return await self._store.export(found, name)
        except OSError as error:
            raise disk_error(error, self._node) from error

    async def _inventory(self, _: Request) -> Reply:
        files = await self._cache.disk.run(self._cache.files.listed, 0.0)
        blobs = tuple(file.digest for file in files if file.is_whole)
        inventory = Inventory(blobs=blobs, image_ids=await self._store.ids())
        return Reply(None, in_parts(codec.encode(inventory)))

    async def _keep(self, request: Request) -> Reply:
        # This fails while the node's manager lags behind, so that the leader calls again.
        await self._cluster.duties((), codec.structure(request.body, int))
        self.upkeep.due.set()
        return Reply(None)

    async def _tidy(self, request: Request) -> Reply:
        is_dry = codec.structure(request.body, dict[str, bool]).get("dry_run", True)
        freed, names = await self.upkeep.tidy(is_thorough=True, is_dry=is_dry)
        return Reply({"bytes": freed, "images": names})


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
        """Yield the file of a complete and checked archive, or None if a user has discarded it.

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


# --- removing images that were pulled by digest, and have long not been needed --------------------
# The file `HEX` has the name under which an image was pulled. Its time says when the image was last
# needed. An image that has a tag is somebody else's too, so it stays.

UNUSED_DAYS = 7
"""How long an image stays after the last service, job or kept revision has stopped naming it."""


class PulledImages:
    """The images that this node has pulled into its engine. `folder` has a file for each."""

    def __init__(self, engine: ImageEngine, cluster: ClusterCalls, folder: Path) -> None:
        self._engine, self._cluster, self._folder = engine, cluster, folder
        self._notes, self._removals = Calls("pulled images", 1), Calls("image expiry", 1)

    async def note(self, name: str) -> None:
        """Remember that this node pulls the image `REPOSITORY@DIGEST`."""

        def write(digest: str) -> None:
            self._folder.mkdir(parents=True, exist_ok=True)
            (self._folder / digest.removeprefix("sha256:")).write_text(name)

        if DIGEST.fullmatch(digest := name.partition("@")[2]):
            try:
                await self._notes.run(write, digest)
            except OSError as error:  # the task needs the image all the same
                log.warning("only `prune` will remove image=%s: %s", name, error)

    async def expire(self) -> None:
        """Ask a manager which images are needed, and remove those that have expired."""
        files = await self._notes.run(lambda: list(self._folder.glob("?" * 64)))
        if held := {f"sha256:{file.name}": file for file in files}:
            unneeded = (await self._cluster.duties(list(held))).obsolete
            await self._removals.run(self._expire, files, {held[digest] for digest in unneeded})

    def _expire(self, files: Collection[Path], unneeded: Collection[Path]) -> None:
        oldest_ns = time.time_ns() - UNUSED_DAYS * 86_400 * 10**9
        for file in files:
            if file not in unneeded:
                os.utime(file)
            elif file.stat().st_mtime_ns < oldest_ns:
                try:
                    self._remove(file)
                except RuntimeFailure as failure:
                    log.warning("cannot remove image=%s: %s", file.name, failure.message)

    def _remove(self, file: Path) -> None:
        name = file.read_text(errors="replace")
        is_complete = name.endswith(file.name)  # a power cut may have emptied the file
        found = self._engine.inspect(name) if is_complete else None
        # A containerd store lists names with a digest among the tags.
        if found is not None and all("@" in name for name in found.names):
            if found.id in self._engine.used_ids():
                return
            log.info("removing the unused image=%s", name)
            self._engine.untag(name)
        file.unlink()
