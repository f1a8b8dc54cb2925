"""Choose the nodes to which an image is pushed, and their order. Pure."""

from collections.abc import Collection

from meshswarm.errors import Conflict, Invalid, Unavailable
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.image import platform_of
from meshswarm.model.node import Availability, Node
from meshswarm.store.lookups.images import KEEPERS, engine_nodes
from meshswarm.store.versions import WITH_TRANSFERS, is_earlier
from meshswarm.store.view import View


def chain_of(
    view: View, name: str, platform: str, wanted: Collection[NodeId] | None
) -> tuple[dict[NodeId, bool], list[str]]:
    """Return the nodes in order, each with whether its engine gets the image, and warnings.

    Without `wanted`, all nodes of the platform get it, except drained ones.
    """
    up = engine_nodes(view)
    asked = [node for node in up if node.id in (wanted or ())]
    if not wanted:
        asked = [node for node in up if node.availability is not Availability.DRAIN] or up
    if not asked:
        raise Unavailable(f"no node with an engine is up to take {name}", hint="meshswarm node ls")
    fitting = [node for node in asked if _platform(node) == platform]
    if not fitting:
        others = sorted({_platform(node) for node in asked})
        raise Invalid(
            f"{name} is for {platform}, but the nodes are {listed(others)}",
            hint=f"build it with platform {others[0]}",
        )
    warnings = [
        f"{node.name} does not get {name}: {why}" for node in fitting if (why := _why(node))
    ]
    chain = {node.id: True for node in fitting if not _why(node)}
    if not chain:
        raise Conflict(f"no node can take {name}", details=warnings, hint="meshswarm node ls")
    for node in up:
        if len(chain) < KEEPERS and not _why(node):
            chain.setdefault(node.id, False)
    absent = set(wanted or ()) - {node.id for node in fitting}
    warnings += [
        f"{node.name} does not get {name}: it is down, or has no engine for {platform}"
        for node in view.sorted_nodes()
        if node.id in absent
    ]
    return chain, warnings


def keepers_for(view: View, name: str) -> list[NodeId]:
    """Return the nodes that take the archive of a project's path. Drained ones come last."""
    up = sorted(engine_nodes(view), key=lambda node: node.availability is Availability.DRAIN)
    if able := [node.id for node in up if not _why(node)]:
        return able[:KEEPERS]
    raise Conflict(
        f"no node with an engine can take {name}",
        details=[f"{node.name}: {_why(node)}" for node in up],
        hint="meshswarm node ls",
    )


def _platform(node: Node) -> str:
    return platform_of(f"{node.description.os}/{node.description.arch}")


def _why(node: Node) -> str:
    if is_earlier(node, WITH_TRANSFERS):
        return f"it still runs meshswarm {node.description.meshswarm_version}"
    low = node.description.low_disk
    return low and f"{low} (`meshswarm prune --node {node.name}` frees space)"
