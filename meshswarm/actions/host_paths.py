"""Ask the nodes which of them has data at the paths that new specs write."""

import asyncio
from collections.abc import Collection, Sequence

from attrs import evolve, frozen

from meshswarm.actions.checks.ties import groups_with
from meshswarm.actions.events import Tell, note, warn, warning
from meshswarm.client import Client
from meshswarm.control.ties.finding import Group
from meshswarm.errors import Denied, MeshswarmError
from meshswarm.features.host_paths.decide import Looks, bindings, new_paths
from meshswarm.formats import codec
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.host_data import LOOK_METHOD, SPECIAL_FILES, Content, PathLook, paths_in
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.store.topics.volumes import BindPaths
from meshswarm.store.versions import WITH_HOST_PATHS, behind, is_earlier
from meshswarm.store.view import View

ANSWER_S = 5.0
"""How long a node may take to look at all paths."""

MAX_TOGETHER = 32
"""How many nodes are asked at once."""


@frozen(kw_only=True)
class Located:
    """The specs to propose, and the commands that must be proposed before them."""

    specs: tuple[ServiceSpec, ...]
    commands: tuple[BindPaths, ...] = ()


async def locate(
    client: Client, view: View, specs: Sequence[ServiceSpec], gone: Collection[str], tell: Tell
) -> Located:
    """Find the data of paths that no task has used yet. The cluster does not change.

    :raises Conflict: if several nodes have data, and nothing says which one is meant.
    """
    paths = sorted({path for spec in specs for path in new_paths(view, spec)})
    if not paths or len(view.nodes) < 2:
        return Located(specs=tuple(specs))
    looks = await _looks(client, view, paths, tell)
    specs = [_with_special_files(view, spec, looks) for spec in specs]
    groups = groups_with(view, specs, gone)
    tied = {name for group in groups for name in group.names}
    groups += [Group(members=(spec,), ties=()) for spec in specs if spec.name not in tied]
    own = {spec.name for spec in specs}
    found = bindings(view, groups, own, looks)
    warn(tell, found.warnings)
    for one in found.commands:
        node = view.nodes[one.node_id].name
        tell(
            note(
                f"{one.service}.{one.slot} starts on {node}, which has {listed(one.paths, most=3)}"
            )
        )
    return Located(specs=tuple(specs), commands=tuple(found.commands))


async def _looks(client: Client, view: View, paths: list[str], tell: Tell) -> Looks:
    """Return the answers of the nodes with an engine, and warn of those that gave none."""
    looks: dict[NodeId, dict[str, PathLook]] = {}
    silent: list[str] = []
    managers = [node.id for node in view.nodes.values() if node.role is NodeRole.MANAGER]
    is_upgraded = behind(view, managers, WITH_HOST_PATHS) is None
    turns = asyncio.Semaphore(MAX_TOGETHER)

    async def ask(node: Node) -> None:
        if not is_upgraded or is_earlier(node, WITH_HOST_PATHS) or node.state is NodeState.DOWN:
            silent.append(node.name)
            return
        try:
            async with turns, asyncio.timeout(ANSWER_S):
                link = await client.reach(node.id)
                reply = await link.call(LOOK_METHOD, paths, timeout_s=ANSWER_S)
            answers: list[PathLook] = codec.structure(reply.body, list[PathLook], lenient=True)
            looks[node.id] = dict(zip(paths, answers, strict=True))
        except Denied:
            return  # a node that forbids these mounts never runs the service
        except (TimeoutError, MeshswarmError):
            silent.append(node.name)

    async with asyncio.TaskGroup() as group:
        for node in view.sorted_nodes():
            if node.description.runtimes != (RuntimeKind.PROCESS,):
                group.create_task(ask(node), name=f"look at paths of {node.name}")
    if silent:
        tell(
            warning(
                f"{listed(sorted(silent), most=5)} could not say what lies at "
                f"{listed(paths, most=3)}; "
                "if data is there, constrain its service to that node: `node.hostname == NAME`"
            )
        )
    return looks


def _with_special_files(view: View, spec: ServiceSpec, looks: Looks) -> ServiceSpec:
    """Return the spec with a label that lists its sockets and devices. These bind no task."""
    special = [
        path
        for path in new_paths(view, spec)
        if "," not in path and any(one[path].content is Content.SPECIAL for one in looks.values())
    ]
    if not special:
        return spec
    value = ",".join(sorted({*special, *paths_in(spec, SPECIAL_FILES)}))
    return evolve(spec, labels={**spec.labels, SPECIAL_FILES: value})
