"""Read an image from the engine of the client."""

import asyncio
import difflib

from meshswarm.actions.events import Tell, ignore, info
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.images.image_engine import EngineImage, ImageEngine
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import Conflict, MeshswarmError, NotFound
from meshswarm.features.images.agent.saved_archive import SavedImage
from meshswarm.model.image import Blob, Manifest, short
from meshswarm.model.image_messages import PIECE_BYTES


class LocalImage:
    """An image in an engine. It is saved only when its content is needed, and only once."""

    def __init__(
        self, engine: ImageEngine, name: str, tell: Tell = ignore, source: str = ""
    ) -> None:
        self._source = source or name
        self._engine, self._name, self._tell = engine, name, tell
        self._calls = Calls("image save", 1)
        self._saving = asyncio.Lock()
        self._saved = SavedImage()
        self._found: EngineImage | None = None
        self._manifest: Manifest | None = None

    def close(self) -> None:
        """Free the saved copy and the connection."""
        self._saved.close()
        self._engine.close()

    async def inspect(self) -> EngineImage:
        """Return the image that had the name at the first call. Raises `NotFound`."""
        try:
            self._found = self._found or await self._calls.run(self._engine.inspect, self._source)
        except RuntimeFailure as error:
            raise MeshswarmError(
                f"cannot read {self._name} on this host: {error.message}",
                hint="start Docker or check DOCKER_HOST; `--from NODE` uses a node's engine",
            ) from error
        if self._found is None:
            similar = difflib.get_close_matches(
                self._name, await self._calls.run(self._engine.names)
            )
            raise NotFound(
                f"there is no image {self._name} in the engine of this client",
                hint=f"build it, or name one of: {', '.join(similar)}"
                if similar
                else "docker images",
            )
        return self._found

    async def manifest(self) -> Manifest:
        """Save the image, and return its manifest."""
        async with self._saving:
            if self._manifest is None:
                found = await self.inspect()
                self._tell(info(f"{self._name}: reading it from the engine"))
                await self._calls.run(self._engine.save, found.id, self._saved.take)
                self._manifest = self._saved.manifest(self._name, found.layers)
            return self._manifest

    async def read(self, blob: Blob, offset: int, count: int) -> list[bytes]:
        """Return up to `count` pieces of a blob."""
        if blob not in (await self.manifest()).blobs():
            raise Conflict(f"{self._name} has no layer {short(blob.digest)}")
        offsets = range(offset, blob.size, PIECE_BYTES)[:count]
        return [self._saved.read(blob, at) for at in offsets]
