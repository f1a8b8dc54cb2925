"""Choose the node that builds, also for a client whose engine has another processor."""

import hashlib
from collections.abc import Sequence

from meshswarm.actions.builds.choice import nodes_for, platform_of
from meshswarm.actions.builds.order import platform_for
from meshswarm.actions.events import Tell, note
from meshswarm.client import Client
from meshswarm.compose.convert.build_specs import Build
from meshswarm.errors import Unavailable
from meshswarm.formats.wording import listed
from meshswarm.model import image as images
from meshswarm.model.build import OWN_NETWORKS
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.stack import StackSpec
from meshswarm.store.lookups.images import engine_nodes
from meshswarm.store.view import Table, View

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
