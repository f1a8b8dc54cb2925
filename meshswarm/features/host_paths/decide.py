"""Choose the first node of a service by what the hosts have in its paths and volumes."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import filterfalse

from attrs import Factory, define

from meshswarm.control.colocation.finding import ColocatedGroup
from meshswarm.control.colocation.groups import data_of, suits_all
from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.errors import Conflict
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.host_data import Content, PathLook, data_paths, is_path
from meshswarm.model.node import Node
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import LostNode
from meshswarm.store.lookups.volume_groups import groups_by_volume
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
    missed: dict[str, str] = Factory(dict)
    """The warning about each volume whose data a service misses."""
    reached: set[str] = Factory(set)
    """The volumes and paths whose data some service gets."""


def new_paths(view: View, spec: ServiceSpec) -> list[str]:
    """Return the service's data paths whose node the cluster does not know yet."""
    paths = [path for path in data_paths(spec) if "{{" not in path]
    rows = (row for row in view.held_volumes.values() if row.service == spec.name) if paths else ()
    known = {name for row in rows for name in places_of(row)}
    return [path for path in paths if path not in known]


def new_volumes(view: View, specs: Iterable[ServiceSpec]) -> dict[str, list[str]]:
    """Return each service's named volumes that are new to it, and to the whole cluster."""
    found: dict[str, list[str]] = {}
    for spec in (spec for spec in specs if not spec.mode.is_global):
        job, service = view.job_named(spec.name), view.service_named(spec.name)
        present = job.spec.service if job else service and service.spec
        had = volumes_of(present.task) if present else {}
        own = (name for name, waits in volumes_of(spec.task).items() if waits)
        found[spec.name] = [name for name in own if name not in had and "{{" not in name]
    rows = view.held_volumes.values() if any(found.values()) else ()
    known = {name for row in rows for name in places_of(row)} | groups_by_volume(view).keys()
    return {name: [node for node in some if node not in known] for name, some in found.items()}


def bindings(
    view: View, groups: Iterable[ColocatedGroup], names: Collection[str], looks: Looks
) -> Bindings:
    """Return how to bind the named members of these groups. An untied service is a group too.

    :raises Conflict: if several nodes have data, and nothing says which one is meant; or if no
        service can run where one of the volumes has data.
    """
    found, groups = Bindings(), list(groups)
    volumes = new_volumes(
        view, (member for x in groups for member in x.members if member.name in names)
    )
    for group in groups:
        members = (member for member in group.members if member.name in names)
        data = {
            member.name: new_paths(view, member) + volumes.get(member.name, [])
            for member in members
        }
        wanted = sorted({path for some in data.values() for path in some})
        nodes = _chosen(view, group, wanted, looks, found) if wanted else []
        found.commands += [
            BindPaths(
                service=name,
                slot=slot,
                node_id=node.id,
                paths=tuple(filter(is_path, there)),
                volumes=tuple(filterfalse(is_path, there)),
            )
            for name, own in data.items()
            for slot, node in enumerate(nodes, 1)
            if (
                there := [
                    address
                    for address in own
                    if _content(looks, node, address) is not Content.NOTHING
                ]
            )
        ]
    for volume in sorted(found.missed.keys() - found.reached):
        raise Conflict(
            found.missed[volume],
            hint="let it start there, and then use `meshswarm volume move`; or, to start empty, "
            "give the volume another name",
        )
    return found


def _content(looks: Looks, node: Node, name: str) -> Content:
    look = looks.get(node.id, {}).get(name)
    return look.content if look else Content.NOTHING


def _chosen(
    view: View, group: ColocatedGroup, paths: Sequence[str], looks: Looks, found: Bindings
) -> list[Node]:
    """Return a node for each of the first slots, or no nodes if the scheduler may choose."""
    bound, suited, who = data_of(view, group), suits_all(group), listed(group.names, most=3)
    able = [node for node in view.servers() if suited(node) and (not bound or node.id in bound)]
    with_data = _having(able, looks, paths, Content.DATA)
    for path, nodes in _having(view.sorted_nodes(), looks, paths, Content.DATA).items():
        if able and path not in with_data:
            found.warnings.append(
                f"{who} cannot run on {_names(nodes)}, where {path} has content: on "
                f"{_names(able, ' or ')} that {'path' if is_path(path) else 'volume'} begins empty"
            )
            if not is_path(path) and any(x.on_lost_node is LostNode.WAIT for x in group.members):
                found.missed[path] = found.warnings[-1]
    found.reached.update(with_data)
    # Without data, a folder that somebody has prepared on one node shows where the service belongs.
    shown = with_data or _having(able, looks, filter(is_path, paths), Content.EMPTY)
    complete = [node for node in able if shown and all(node in some for some in shown.values())]
    hosts = {looks[node.id][min(shown)].identity: node for node in reversed(complete)}
    if len(hosts) == 1 and len(complete) == len(able):
        return []
    if 0 < len(hosts) <= (1 if group.colocations else max(1, group.members[0].replicas)):
        return sorted(hosts.values(), key=lambda node: node.name)
    if with_data and any(spec.on_lost_node is LostNode.WAIT for spec in group.members):
        places = "; ".join(f"{path} on {_names(nodes)}" for path, nodes in with_data.items())
        other_way = (
            "if the hosts share that storage, write "
            f"`x-meshswarm: {{volumes: {{shared_paths: [{first}]}}}}`"
            if is_path(first := min(with_data))
            else f"on the other hosts, run `docker volume rm {first}`"
        )
        raise Conflict(
            f"several nodes have data for {who}: {places}",
            hint="say which node is meant, with `deploy: {placement: {constraints: [node.hostname "
            f"== NAME]}}}}`; or, {other_way}",
        )
    return []


def _having(
    nodes: Sequence[Node], looks: Looks, paths: Iterable[str], content: Content
) -> dict[str, list[Node]]:
    """Return the nodes with this content at each path. Leave out paths without such nodes."""
    found = {p: [node for node in nodes if _content(looks, node, p) is content] for p in paths}
    return {path: some for path, some in found.items() if some}


def _names(nodes: Iterable[Node], last: str = " and ") -> str:
    return listed([node.name for node in nodes], last, most=5)
