"""Push an image to the nodes, from the engine of the client or of a node.

The name moves to the image only when nodes have it. So a push that fails changes no later deploy.
"""

import asyncio
import difflib
from collections.abc import Collection
from contextlib import closing
from functools import partial

from meshswarm.actions.events import Tell, ignore, info, warn, warning
from meshswarm.actions.images.delivery import Delivery, chain_of
from meshswarm.actions.images.scope import scope_of
from meshswarm.actions.stacks.waiting_tasks import wake_users
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.images.image_engine import SILENCE_S, EngineImage, ImageEngine
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.client import Client
from meshswarm.errors import Conflict, Invalid, MeshswarmError, NotFound
from meshswarm.features.images.agent.saved_archive import SavedImage
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.model.image import EXPORT, PIECE_BYTES, Blob, Image, Manifest, short
from meshswarm.store.handlers.images import check_name
from meshswarm.store.lookups.images import KEEPERS
from meshswarm.store.topics.images import NameImage, PutImage
from meshswarm.store.view import Table, View

TABLES = (Table.NODES, Table.IMAGES, Table.MEMBERS)

SHORT_ID = 12
"""How many digits of an id `docker images` shows."""


async def push_image(
    client: Client,
    name: str,
    *,
    source: str = "",
    stack: str = "",
    sources: str = "",
    nodes: Collection[NodeId] | None = None,
    wait_for_all: bool = False,
    engine_host: str = "",
    engine: ImageEngine | None = None,
    tell: Tell = ignore,
) -> Image:
    """Push an image of the client's engine, and return its row once the first nodes have it.

    The engine has the image as `source`, or else as `name`. With `stack`, the name holds only for
    that stack. `sources` is the digest of a build's sources. Without `nodes`, all nodes of the
    image's platform get it.
    """
    check_name(name)
    view = await client.read(*TABLES)
    scope = scope_of(client, view, stack)
    with closing(LocalImage(engine or ImageEngine(engine_host), name, tell, source)) as local:
        found = await local.inspect()
        _refuse_id(name, found.id)
        chain = _chain(view, name, found.platform, nodes, tell)
        manifest = _pushed_before(view, found, scope) or await local.manifest()
        naming = NameImage(
            digest=manifest.digest, name=name, stack=scope, source_id=found.id, sources=sources
        )
        delivery = Delivery(client, view, chain, name, local, tell)
        return await _deliver(client, delivery, manifest, naming, wait_for_all, tell)


async def push_from_node(
    client: Client,
    node_id: NodeId,
    name: str,
    *,
    source: str = "",
    stack: str = "",
    sources: str = "",
    nodes: Collection[NodeId] | None = None,
    wait_for_all: bool = False,
    tell: Tell = ignore,
) -> Image:
    """Do the same as `push_image` for an image in a node's engine, which has it as `source`."""
    check_name(name)
    view = await client.read(*TABLES)
    scope = scope_of(client, view, stack)
    link = await client.reach(node_id)
    tell(info(f"{name}: reading it from the engine of {view.nodes[node_id].name}"))
    reply = await link.call(EXPORT, source or name, timeout_s=SILENCE_S)
    manifest, source_id = codec.structure(reply.body, tuple[Manifest, str], lenient=True)
    _refuse_id(name, source_id)
    chain = {node_id: False} | _chain(view, name, manifest.platform, nodes, tell)
    naming = NameImage(
        digest=manifest.digest, name=name, stack=scope, source_id=source_id, sources=sources
    )
    delivery = Delivery(client, view, chain, name, None, tell)
    return await _deliver(client, delivery, manifest, naming, wait_for_all, tell)


def _refuse_id(name: str, image_id: str) -> None:
    """Refuse an id, which engines accept in place of a name. A short name may look like one."""
    if len(name) >= SHORT_ID and image_id.startswith(f"sha256:{name}"):
        raise Invalid(
            f"{name} is the id of an image, and a push needs a name",
            hint=f"docker tag {name} app:1",
        )


def _chain(
    view: View, name: str, platform: str, nodes: Collection[NodeId] | None, tell: Tell
) -> dict[NodeId, bool]:
    chain, warnings = chain_of(view, name, platform, nodes)
    warn(tell, warnings)
    return chain


def _pushed_before(view: View, found: EngineImage, scope: str) -> Manifest | None:
    """Return the image's manifest from an earlier push. Those of other stacks are not believed."""
    for image in view.images.values():
        if any(name.source_id == found.id and name.stack in ("", scope) for name in image.names):
            return image.manifest
    return None


async def _deliver(
    client: Client,
    delivery: Delivery,
    manifest: Manifest,
    naming: NameImage,
    wait_for_all: bool,
    tell: Tell,
) -> Image:
    targets = delivery.targets
    nodes = tuple(target.id for target in targets)
    await client.propose(PutImage(manifest=manifest, nodes=nodes, limits_builds=True))
    image = await _row(client, naming.digest)
    await delivery.begin(image)
    await delivery.wait(image, len(targets) if wait_for_all else KEEPERS)
    await client.propose(naming)
    image = await _row(client, naming.digest)
    await delivery.begin(image)  # lets the nodes set the name in their engines
    arrived = partial(delivery.wait, image, len(targets))
    if wait_for_all:
        await arrived()
    await wake_users(client, naming.name, naming.digest, arrived, tell)
    failures = {target.name: target.failure for target in targets if target.failure}
    if failures and wait_for_all:
        raise delivery.error(f"{naming.name} is pushed and can be deployed, but some nodes lack it")
    for node, failure in failures.items():
        tell(warning(f"{node} did not get {naming.name}: {failure.message}"))
    return image


async def _row(client: Client, digest: str) -> Image:
    row = await client.row(Table.IMAGES, digest)
    if not isinstance(row, Image):
        raise Conflict(f"image {short(digest)} was removed meanwhile", hint="push it again")
    return row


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
