"""Choose the first node of a service that writes to host paths, by the hosts' content there."""

from collections.abc import Collection, Iterable, Mapping, Sequence

from attrs import Factory, define

from meshswarm.control.ties.finding import Group
from meshswarm.control.ties.groups import data_of, suits_all
from meshswarm.errors import Conflict
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.host_data import Content, PathLook, data_paths
from meshswarm.model.node import Node
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import LostNode
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.topics.volumes import BindPaths
from meshswarm.store.view import View

Looks = Mapping[NodeId, Mapping[str, PathLook]]
"""The content of each path, on each node that has answered."""


@define
class Bindings:
    """The commands that lead services to their data, and warnings about data that they miss."""

    commands: list[BindPaths] = Factory(list)
    warnings: list[str] = Factory(list)


def new_paths(view: View, spec: ServiceSpec) -> list[str]:
    """Return the service's data paths whose node the cluster does not know yet."""
    paths = [one for one in data_paths(spec) if "{{" not in one]
    rows = (row for row in view.held_volumes.values() if row.service == spec.name) if paths else ()
    known = {name for row in rows for name in places_of(row)}
    return [one for one in paths if one not in known]


def bindings(view: View, groups: Iterable[Group], names: Collection[str], looks: Looks) -> Bindings:
    """Return how to bind the named members of these groups. An untied service is a group too.

    :raises Conflict: if several nodes have data, and nothing says which one is meant.
    """
    found = Bindings()
    for group in groups:
        paths = {one.name: new_paths(view, one) for one in group.members if one.name in names}
        wanted = sorted({path for some in paths.values() for path in some})
        nodes = _chosen(view, group, wanted, looks, found.warnings) if wanted else []
        found.commands += [
            BindPaths(service=name, slot=slot, node_id=node.id, paths=there)
            for name, own in paths.items()
            for slot, node in enumerate(nodes, 1)
            if (there := tuple(p for p in own if looks[node.id][p].content is not Content.NOTHING))
        ]
    return found


def _chosen(
    view: View, group: Group, paths: Sequence[str], looks: Looks, warnings: list[str]
) -> list[Node]:
    """Return a node for each of the first slots, or no nodes if the scheduler may choose."""
    bound, suited, who = data_of(view, group), suits_all(group), listed(group.names, most=3)
    able = [
        node for node in view.sorted_nodes() if suited(node) and (not bound or node.id in bound)
    ]
    with_data = _having(able, looks, paths, Content.DATA)
    for path, nodes in _having(view.sorted_nodes(), looks, paths, Content.DATA).items():
        if able and path not in with_data:
            warnings.append(
                f"{who} cannot run on {_names(nodes)}, where {path} has content: on "
                f"{_names(able, ' or ')} that path begins empty"
            )
    # Without data, a folder that somebody has prepared on one node shows where the service belongs.
    shown = with_data or _having(able, looks, paths, Content.EMPTY)
    complete = [node for node in able if shown and all(node in some for some in shown.values())]
    hosts = {looks[node.id][min(shown)].identity: node for node in reversed(complete)}
    if len(hosts) == 1 and len(complete) == len(able):
        return []
    if 0 < len(hosts) <= (max(1, group.members[0].replicas) if len(group.members) == 1 else 1):
        return sorted(hosts.values(), key=lambda node: node.name)
    if with_data and any(spec.on_lost_node is LostNode.WAIT for spec in group.members):
        places = "; ".join(f"{path} on {_names(nodes)}" for path, nodes in with_data.items())
        raise Conflict(
            f"several nodes have data for {who}: {places}",
            hint="say which node is meant, with `deploy: {placement: {constraints: [node.hostname "
            "== NAME]}}`; or, if the hosts share that storage, write "
            f"`x-meshswarm: {{volumes: {{shared_paths: [{min(with_data)}]}}}}`",
        )
    return []


def _having(
    nodes: Sequence[Node], looks: Looks, paths: Iterable[str], content: Content
) -> dict[str, list[Node]]:
    """Return the nodes with this content at each path. Leave out paths without such nodes."""
    answered = [node for node in nodes if node.id in looks]
    found = {p: [node for node in answered if looks[node.id][p].content is content] for p in paths}
    return {path: some for path, some in found.items() if some}


def _names(nodes: Iterable[Node], last: str = " and ") -> str:
    return listed([node.name for node in nodes], last, most=5)
