"""Push an image to the nodes, from the engine of the client or of a node.

The name moves to the image only when nodes have it. So a push that fails changes no later deploy.
"""

from collections.abc import Collection
from contextlib import closing
from functools import partial

from attrs import evolve

from meshswarm.actions.events import Tell, ignore, info, warn, warning
from meshswarm.actions.images.chain import chain_of
from meshswarm.actions.images.delivery import Delivery
from meshswarm.actions.images.local_image import LocalImage
from meshswarm.actions.images.scope import scope_of
from meshswarm.actions.stacks.waiting_tasks import wake_users
from meshswarm.agent.runtimes.docker.images.image_engine import SILENCE_S, EngineImage, ImageEngine
from meshswarm.client import Client
from meshswarm.errors import Conflict, Invalid
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.model.image import Image, Manifest, short
from meshswarm.model.image_messages import EXPORT
from meshswarm.model.node import NodeRole
from meshswarm.store.handlers.images import check_name
from meshswarm.store.lookups.images import KEEPERS
from meshswarm.store.topics.images import NameImage, PutImage
from meshswarm.store.versions import WITH_SOURCES, behind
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
        naming = NameImage(digest=manifest.digest, name=name, stack=scope, source_id=found.id)
        naming = _with_sources(view, naming, sources)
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
    naming = NameImage(digest=manifest.digest, name=name, stack=scope, source_id=source_id)
    naming = _with_sources(view, naming, sources)
    delivery = Delivery(client, view, chain, name, None, tell)
    return await _deliver(client, delivery, manifest, naming, wait_for_all, tell)


def _with_sources(view: View, naming: NameImage, sources: str) -> NameImage:
    """Add the digest of the sources, unless a manager of an earlier release would refuse it."""
    managers = (node.id for node in view.nodes.values() if node.role is NodeRole.MANAGER)
    return naming if behind(view, managers, WITH_SOURCES) else evolve(naming, sources=sources)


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
        if any(one.source_id == found.id and one.stack in ("", scope) for one in image.names):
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
    await client.propose(PutImage(manifest=manifest, nodes=tuple(one.id for one in targets)))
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
    failures = {one.name: one.failure for one in targets if one.failure}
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
