"""Move images between the blob cache and this node's engine, and name them there.

Each image has a name of ours with its digest, so that `docker image prune` spares it. The file
`HEX` lists the further names that this agent gave it. No other name is ever removed.
"""

import asyncio
import itertools
import json
import tarfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path

from meshswarm.agent.disk_space import DiskSpace
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.images.image_engine import EngineImage, ImageEngine
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import Conflict
from meshswarm.features.images.agent.blob_cache import BlobCache
from meshswarm.features.images.agent.saved_archive import MAX_JSON_BYTES, SavedImage
from meshswarm.model.image import (
    MANIFEST_TYPE,
    OWN_REGISTRY,
    PIECE_BYTES,
    Blob,
    Image,
    Manifest,
    familiar,
    repository_of,
    short,
)
from meshswarm.model.task import Reason


class EngineStore:
    """The cluster's images in one engine, which other clusters and people may use too."""

    def __init__(
        self, engine: ImageEngine, cache: BlobCache, space: DiskSpace, folder: Path, cluster_id: str
    ) -> None:
        self._engine, self._cache, self._space, self._folder = engine, cache, space, folder
        self._repository = f"{OWN_REGISTRY}/{cluster_id.lower()[:12]}"
        self._looks = Calls("image look", 2)
        self._changes = Calls("image name", 1)
        self._loads = Calls("image load", 1)
        self._saves = Calls("image save", 1)
        self._recovering = asyncio.Lock()

    def own_name(self, digest: str) -> str:
        """Return the name under which the image with this digest is kept."""
        return f"{self._repository}:{self._record(digest).name}"

    async def inspect(self, reference: str) -> EngineImage | None:
        """Return the image with this name or id, if the engine has it."""
        return await self._looks.run(self._engine.inspect, reference)

    async def ids(self) -> tuple[str, ...]:
        """Return the ids of all images in the engine."""
        return tuple(await self._looks.run(self._engine.layers))

    async def id_of(self, image: Image) -> str:
        """Return the id that the image has in this engine; empty if the engine lacks it."""
        layers = tuple(layer.digest for layer in image.manifest.layers)
        for engine_id in image.engine_ids:
            found = await self.inspect(engine_id)
            if found is not None and (found.id, found.layers) == (engine_id, layers):
                return engine_id
        return ""

    async def present_layers(self, manifest: Manifest) -> int:
        """Return how many layers a load may leave out. One counts only above the same lower ones.

        A containerd store links unpacked layers to an image only if it unpacks at least one. Else
        they go with the older image, and the new one needs its own files to unpack them again.
        """
        wanted = [layer.digest for layer in manifest.layers]
        images = await self._looks.run(self._engine.layers)
        present = max((_common(wanted, layers) for layers in images.values()), default=0)
        traits = await self._looks.run(self._engine.traits)
        return 0 if present == len(wanted) and traits.has_containerd_store else present

    # --- into the engine --------------------------------------------------------------------------

    async def load(self, image: Image, present: int) -> None:
        """Load an image from the cache, without its lowest `present` layers."""
        await self._loads.run(self._load, image, present)

    def _load(self, image: Image, present: int) -> None:
        name = self.own_name(image.digest)
        self._check_config(image.manifest)
        self._note(image.digest)
        try:
            self._engine.load(
                partial_archive(image.manifest, name, present, self._cache.files.path)
            )
        except RuntimeFailure:
            self._engine.untag(name)  # a containerd store keeps an image that it cannot unpack
            raise

    def _check_config(self, manifest: Manifest) -> None:
        """Refuse a manifest whose layers are not those of its configuration."""
        with self._cache.files.path(manifest.config.digest).open("rb") as file:
            try:
                layers = json.loads(file.read(MAX_JSON_BYTES))["rootfs"].get("diff_ids") or []
            except ValueError, KeyError, TypeError, AttributeError:
                layers = None
        if layers != [layer.digest for layer in manifest.layers]:
            raise RuntimeFailure(Reason.PULL_FAILED, "its configuration lists other layers")

    async def publish(self, image: Image, image_id: str) -> None:
        """Give an image our name, and those of its present names that hold for all stacks.

        A name is not taken from an image that somebody else brought into the engine.
        """
        await self._changes.run(self._publish, image, image_id)

    def _publish(self, image: Image, image_id: str) -> None:
        self._note(image.digest)
        own = self._engine.inspect(self.own_name(image.digest))
        if own is None or own.id != image_id:
            self._engine.tag(image_id, self.own_name(image.digest))
        for name in (name.name for name in image.names if name.is_current and not name.stack):
            holder = self._engine.inspect(name)
            if holder is None or (holder.id != image_id and name in self._names_given(holder)):
                self._tag(image.digest, image_id, name)

    async def reference(self, digest: str, image_id: str, name: str) -> str:
        """Return `name` if it means this image in the engine, or else a similar name that does."""
        # `docker ps` shows only the tag if that begins like the id, which may be this digest.
        tag = short(digest).replace(":", "-")
        alias = f"{self._repository}/{repository_of(name).rpartition('/')[2]}:{tag}"
        for candidate in (name, alias):
            found = await self.inspect(candidate)
            if found is not None and found.id == image_id:
                return candidate
        await self._changes.run(self._tag, digest, image_id, alias)
        return alias

    async def give_away(self, reference: str, name: str) -> None:
        """Give an image a name that belongs to the host's users, so that we never remove it."""
        await self._changes.run(self._give_away, reference, familiar(name))

    def _give_away(self, reference: str, name: str) -> None:
        for record in self._folder.glob("?" * 64):
            if name in (noted := self._noted(f"sha256:{record.name}")):
                record.write_text("".join(f"{other}\n" for other in noted if other != name))
        self._engine.tag(reference, name)

    def _tag(self, digest: str, image_id: str, name: str) -> None:
        self._note(digest, name)
        self._engine.tag(image_id, name)

    # --- out of the engine ------------------------------------------------------------------------

    async def export(self, found: EngineImage, name: str) -> Manifest:
        """Copy an image into the cache, and return its manifest."""
        await self._space.require(f"the layers of {name}", data_bytes=2 * found.size)
        return await self._saves.run(self._export, found, name)

    def _export(self, found: EngineImage, name: str) -> Manifest:
        self._cache.files.create()
        with closing(SavedImage(self._cache.files.folder)) as saved:
            self._engine.save(found.id, saved.take)
            # The layers are of use even if the archive turns out to lack others.
            for blob in saved.blobs.values():
                if blob.digest in found.layers:
                    self._keep(saved, blob)
            manifest = saved.manifest(name, found.layers)
            self._keep(saved, manifest.config)
            return manifest

    def _keep(self, saved: SavedImage, blob: Blob) -> None:
        if not self._cache.files.has(blob):
            pieces = (saved.read(blob, at) for at in range(0, blob.size, PIECE_BYTES))
            self._cache.files.add(blob, pieces)

    async def recover(self, digest: str, blob: Blob) -> str:
        """Copy a blob of an image from the engine into the cache. Returns the problem, if any."""
        async with self._recovering:
            images = await self._looks.run(self._engine.layers)
            having = [name for name, layers in images.items() if blob.digest in (name, *layers)]
            having.sort(key=lambda name: len(images[name]))
            problem = "the engine lacks it"
            # A containerd store may have a layer's file only for the base image that it pulled.
            for reference in dict.fromkeys((self.own_name(digest), *having[-1:], *having[:1])):
                if not await self._cache.has(blob) and (found := await self.inspect(reference)):
                    try:
                        await self.export(found, short(found.id))
                    except (Conflict, RuntimeFailure) as error:
                        problem = error.message
            self._cache.wake_readers()
            return "" if await self._cache.has(blob) else problem

    # --- removal ----------------------------------------------------------------------------------

    async def held(self) -> list[str]:
        """Return the digests of the images that this agent has named."""
        return await self._changes.run(
            lambda: [f"sha256:{path.name}" for path in self._folder.glob("?" * 64)]
        )

    async def remove(self, digest: str, *, is_dry: bool) -> tuple[str, int] | None:
        """Remove our names of an unused image. Returns name and size if that removes the image."""
        return await self._changes.run(self._remove, digest, is_dry)

    def _remove(self, digest: str, is_dry: bool) -> tuple[str, int] | None:
        found = self._engine.inspect(self.own_name(digest))
        if found is not None and found.id in self._engine.used_ids():
            return None
        present = {familiar(name) for name in found.names} if found else set()
        ours = [name for name in (*self._noted(digest), self.own_name(digest)) if name in present]
        if not is_dry:
            for name in ours:
                self._engine.untag(name)
            self._record(digest).unlink(missing_ok=True)
        return (ours[0], found.size) if found and ours and len(ours) == len(present) else None

    def _names_given(self, found: EngineImage) -> list[str]:
        own = [name for name in found.names if name.startswith(f"{self._repository}:")]
        return [noted for name in own for noted in self._noted(f"sha256:{name.rpartition(':')[2]}")]

    def _record(self, digest: str) -> Path:
        return self._folder / self._cache.files.path(digest).name

    def _noted(self, digest: str) -> list[str]:
        record = self._record(digest)
        return record.read_text(errors="replace").split() if record.exists() else []

    def _note(self, digest: str, *names: str) -> None:
        self._folder.mkdir(parents=True, exist_ok=True)
        with self._record(digest).open("a") as record:
            record.writelines(f"{name}\n" for name in names if name not in self._noted(digest))


def _common(one: Sequence[str], other: Sequence[str]) -> int:
    return sum(itertools.takewhile(bool, (a == b for a, b in zip(one, other, strict=False))))


# Classic image stores read `manifest.json`; containerd needs `index.json` if layers are left out.
def partial_archive(
    manifest: Manifest, name: str, present: int, path_of: Callable[[str], Path]
) -> Iterator[bytes]:
    """Yield the archive without the lowest `present` layers. `name` has a registry and a tag."""
    for path, text in _documents(manifest, name).items():
        yield _header(path, len(text)) + text + _padding(len(text))
    for blob in manifest.blobs(above=present):
        yield _header(_path(blob.digest), blob.size)
        with path_of(blob.digest).open("rb", buffering=0) as file:
            while piece := file.read(PIECE_BYTES):
                yield piece
        if padding := _padding(blob.size):
            yield padding
    yield bytes(2 * tarfile.BLOCKSIZE)


def _documents(manifest: Manifest, name: str) -> dict[str, bytes]:
    classic = {
        "Config": _path(manifest.config.digest),
        "RepoTags": [name],
        "Layers": [_path(layer.digest) for layer in manifest.layers],
    }
    descriptor = {
        "mediaType": MANIFEST_TYPE,
        "digest": manifest.digest,
        "size": len(manifest.text),
        "annotations": {
            "io.containerd.image.name": name,
            "org.opencontainers.image.ref.name": name.rpartition(":")[2],
        },
    }
    return {
        "manifest.json": json.dumps([classic]).encode(),
        "oci-layout": b'{"imageLayoutVersion":"1.0.0"}',
        "index.json": json.dumps({"schemaVersion": 2, "manifests": [descriptor]}).encode(),
        _path(manifest.digest): manifest.text,
    }


def _path(digest: str) -> str:
    return f"blobs/{digest.replace(':', '/')}"


def _header(path: str, size: int) -> bytes:
    entry = tarfile.TarInfo(path)
    entry.size = size
    return entry.tobuf(tarfile.GNU_FORMAT)


def _padding(size: int) -> bytes:
    return bytes(-size % tarfile.BLOCKSIZE)
