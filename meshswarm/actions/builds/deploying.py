"""Build a stack's images, hand them to the cluster, and pin them in the stack's spec."""

import hashlib
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing

from attrs import evolve

from meshswarm.actions.builds import builders
from meshswarm.actions.builds.builders import OnClient, OnNode, builder_named
from meshswarm.actions.builds.choice import nodes_for, pinned_stack, platform_of, recorded_sources
from meshswarm.actions.builds.context import dockerfile_of
from meshswarm.actions.builds.order import in_order, platform_for
from meshswarm.actions.events import Building, Level, Tell, info, note
from meshswarm.actions.images.engine_check import unpinned_users
from meshswarm.actions.images.scope import scope_of
from meshswarm.client import Client
from meshswarm.compose.convert.build_specs import Build
from meshswarm.compose.load import Loaded
from meshswarm.errors import Invalid, MeshswarmError, Unavailable
from meshswarm.features.builds.agent.client_engine import ClientEngine
from meshswarm.formats.wording import listed, seconds
from meshswarm.ids import NodeId
from meshswarm.model import image as images
from meshswarm.model.build import OWN_NETWORKS
from meshswarm.model.image import familiar
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.stack import StackSpec
from meshswarm.store.handlers.images import check_name
from meshswarm.store.lookups.images import engine_nodes
from meshswarm.store.view import Table, View

UNCHANGED = "nothing was changed in the cluster"


async def build_and_push(
    client: Client,
    view: View,
    loaded: Loaded,
    wanted: Sequence[Build],
    node: str | None,
    tell: Tell,
    *,
    may_share: bool = True,
) -> Loaded:
    """Return the stack with the digests of the `wanted` images, built here or on `node`.

    Without `node`, a node builds all the same if this host has another processor. "local" prevents
    that, unless a node has this name.

    The cluster gets no image before all builds have succeeded. Without `may_share`, all names hold
    only for this stack.
    """
    spec, builds = loaded.spec, in_order(wanted, loaded.builds, dockerfile_of)
    if is_local := node == "local" and view.node_named(node) is None:
        node = None
    for build in builds:
        builders.check(build, is_on_node=node is not None)
        _check_names(build)
    with ExitStack() as resources:
        builder: OnClient | OnNode
        engine = resources.enter_context(closing(ClientEngine())) if node is None else None
        if engine and not is_local:
            node = await native_builder(client, view, spec, builds, engine.platform, tell)
        if node is not None:
            builder = OnNode(client, spec.name, builder_named(view, node), tell)
        else:
            assert engine is not None
            builder = OnClient(client, spec.name, engine, tell)
            for name in (name for build in builds for name in build.recipe.names):
                users = unpinned_users(view, name, spec.name)
                if users and (holder := engine.holder_of(name)):
                    # This may be a node's engine, where the name decides what these services run.
                    resources.enter_context(engine.giving_back(holder, name))
                    tell(note(f"in this host's engine, {name} stays the image of {listed(users)}"))
        scope_of(client, view, spec.name)  # refuse now if the client may not push
        built: dict[str, tuple[str, list[NodeId] | None, str]] = {}
        for build in builds:
            sources = await recorded_sources(build, loaded.builds, tell)
            nodes = nodes_for(view, spec, build.recipe.names)
            platform = platform_for(build, set(map(platform_of, nodes)), builder.platform)
            image_id = await _built(builder, build, platform, tell)
            actual = f"{platform or builder.platform}/"
            fitting = [node.id for node in nodes if actual.startswith(f"{platform_of(node)}/")]
            result = (image_id, fitting or None, sources)
            built |= dict.fromkeys(map(familiar, build.recipe.names), result)
        names = dict.fromkeys(familiar(name) for build in wanted for name in build.recipe.names)
        shared = _shared_names(client, view, loaded) if may_share else ()
        digests = {
            name: (await builder.push(name, *built[name], is_shared=name in shared)).digest
            for name in names
        }
    return evolve(loaded, spec=pinned_stack(spec, digests))


def _shared_names(client: Client, view: View, loaded: Loaded) -> set[str]:
    """Return the names that hold for all stacks: `STACK-SERVICE`, which no other stack builds."""
    member = view.members.get(client.member_id, client.stand_in)
    if member is not None and member.access.stacks:
        return set()
    return {familiar(build.image) for build in loaded.builds if not build.is_named}


def _check_names(build: Build) -> None:
    for name in build.recipe.names:
        try:
            check_name(name)
        except Invalid as error:
            hint = "write names such as app:1 under `image` and `tags`"
            raise Invalid(error.message, where=build.where, hint=hint) from error


async def _built(builder: OnClient | OnNode, build: Build, platform: str, tell: Tell) -> str:
    """Build an image while reporting its output, and return its id."""
    names, began_s = listed(build.recipe.names), time.monotonic()
    tell(
        Building(
            Level.INFO,
            f"building {names} on {builder.place}" + (f", for {platform}" if platform else ""),
        )
    )
    if others := [other for other in build.platforms if other != platform]:
        tell(note(f"an image of the cluster has one platform; not built for {listed(others)}"))
    try:
        chosen = evolve(build, recipe=evolve(build.recipe, platform=platform))
        image_id = await builder.build(chosen, lambda line: tell(info(f"{build.service} | {line}")))
    except MeshswarmError as error:
        raise type(error)(
            f"the build of {build.service} failed on {builder.place}: {error.message}",
            where=build.where,
            details=error.details,
            hint=error.hint or UNCHANGED,
        ) from error
    tell(info(f"built {names} in {seconds(time.monotonic() - began_s)}"))
    return image_id


# --- the node that builds, also for a client whose engine has another processor -------------------

BUILDER_TABLES = (Table.NODES, Table.HELD_VOLUMES, Table.VOLUME_SETS)
"""The tables that `choose_builder` reads."""


def fits(view: View, spec: StackSpec, build: Build, platform: str) -> bool:
    """Return whether the image needs this platform, or no particular one."""
    of_nodes = set(map(platform_of, nodes_for(view, spec, build.recipe.names)))
    needed = platform_for(build, of_nodes, platform)
    return not needed or images.platform_of(needed) in (platform, f"{platform.split('/')[0]}/")


def choose_builder(view: View, spec: StackSpec, builds: Sequence[Build]) -> Node:
    """Return the node that builds for a stack. It is the same each time, so that its cache serves.

    A build competes with databases for memory and disk. So a node without data comes first, and
    then one that has only standby copies.

    :raises Unavailable: if no ready node has an engine, free space and the platform of an image.
    """
    groups = view.volume_sets.values()
    with_data = {held.node_id for held in view.held_volumes.values()} | {
        group.primary for group in groups
    }
    with_copy = {copy.node_id for group in groups for copy in group.standbys}

    def fitting(node: Node) -> int:
        return sum(fits(view, spec, build, platform_of(node)) for build in builds)

    def rank(node: Node) -> tuple[int, bool, bool, bool, bytes]:
        lot = hashlib.sha256(f"{spec.name} {node.id}".encode()).digest()
        is_active = node.availability is Availability.ACTIVE
        return fitting(node), is_active, node.id not in with_data, node.id not in with_copy, lot

    able = [
        node
        for node in engine_nodes(view)
        if node.state is NodeState.READY and not node.description.low_disk and fitting(node)
    ]
    if not able:
        raise Unavailable(
            f"no node can build {listed([build.image for build in builds])}: "
            "that needs a ready node "
            "with Docker, free disk space and the image's platform",
            hint="meshswarm node ls",
        )
    return max(able, key=rank)


async def native_builder(
    client: Client, view: View, spec: StackSpec, builds: Sequence[Build], engine: str, tell: Tell
) -> str | None:
    """Return the node that builds instead of an engine of the platform `engine`, and say why.

    Return None if the engine needs no emulation, or if no node can make all builds in its place.
    """

    def target(build: Build) -> str:
        of_nodes = set(map(platform_of, nodes_for(view, spec, build.recipe.names)))
        return images.platform_of(platform_for(build, of_nodes, engine) or engine)

    targets = set(map(target, builds))
    if not (foreign := sorted(targets - {engine})):
        return None
    differ = f"this host's engine is {engine}, and the images are for {listed(sorted(targets))}"
    try:
        node = _builder(await client.read(*BUILDER_TABLES), spec, builds, targets)
    except Unavailable as error:
        tell(note(f"{differ}. It must emulate {listed(foreign)}, since {error.message}"))
        return None
    why = "Emulation is slow and can crash"
    tell(note(f"{differ}. {why}, so {node.name} builds; `--build-on local` builds here"))
    return node.id


def _builder(view: View, spec: StackSpec, builds: Sequence[Build], targets: set[str]) -> Node:
    """Return a node that makes the same images as the client would. Raises `Unavailable`."""
    for build in builds:
        if build.needs_buildx or build.recipe.network not in OWN_NETWORKS:
            needs = listed(build.needs_buildx or ["network"])
            raise Unavailable(f"the build of {build.service} needs this host for {needs}")
    node = choose_builder(view, spec, builds)
    if targets != {platform_of(node)}:
        raise Unavailable("no node can build all of them")
    return node
