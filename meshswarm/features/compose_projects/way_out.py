"""Decide how a stack becomes a project of Compose again, without leaving its data behind."""

import posixpath
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import groupby

from attrs import evolve, frozen

from meshswarm.control.colocation.groups import specs_in
from meshswarm.control.services.host_names import name_in_slot
from meshswarm.control.volumes.host_volumes import data_for, volumes_for, writes_data
from meshswarm.errors import Conflict
from meshswarm.features.compose_projects.messages import Departure, UnnamedSlot
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.disk_use import Item
from meshswarm.model.given_names import for_slot, given_names_of, renewal_of
from meshswarm.model.host_data import is_path
from meshswarm.model.image import repository_of
from meshswarm.model.node import Node, NodeState
from meshswarm.model.registry import images_needed
from meshswarm.model.service import RuntimeKind, ServiceSpec, TaskSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.volume import HeldVolumes, LostNode
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.lookups.disks import can_mean, sources_of
from meshswarm.store.lookups.group_prospects import released_copies_in_words
from meshswarm.store.lookups.stack_revisions import revisions_of
from meshswarm.store.lookups.stopped import started
from meshswarm.store.lookups.volume_groups import groups_by_volume, is_switching
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, is_earlier
from meshswarm.store.view import View

COMMAND = "meshswarm down --to-compose"

_OF_FOLDER = re.compile(r".+\.[0-9a-f]{8}")
"""The form of the names of the volumes that stand for folders of a project."""

_LIKE_NUMBER = re.compile(r"[0-9][0-9be]*")
"""The form of the host names that YAML may read as numbers."""

_RABBITMQ_DATA = "/var/lib/rabbitmq"


@frozen(kw_only=True)
class LostName:
    """The host name of a service with data, which the file does not give to Compose."""

    service: str
    """The service's name in the file."""
    name: str
    has_others: bool
    """Whether further replicas have names of their own, which no file can keep."""
    finds_data: bool
    """Whether the service's program is known to keep its data under the name."""

    def __str__(self) -> str:
        subject = f"{self.service} gets a new host name under Compose"
        way = f"add `hostname: {self.name}` to {self.service} in the file"
        others = " (all replicas then have the first one's name)" if self.has_others else ""
        if self.finds_data:
            return f"{subject}, and RabbitMQ would start empty: {way}{others}"
        return f"{subject}; if it keeps data under that name, first {way}{others}"


@frozen(kw_only=True)
class WayOut:
    """The work with which a node's engine gets all that Compose needs to run a stack."""

    node: Node
    departure: Departure
    specs: tuple[ServiceSpec, ...]
    places: Mapping[str, NodeId]
    """The present node of each volume and path with data."""
    groups: tuple[VolumeGroup, ...]
    lost_names: tuple[LostName, ...]

    @property
    def moves(self) -> list[str]:
        """Return the volumes that are on other nodes."""
        return sorted(name for name, node_id in self.places.items() if node_id != self.node.id)

    def lines(self, view: View) -> Iterator[str]:
        """Yield the steps for the user."""
        departure = self.departure
        for source in dict.fromkeys(self.places[name] for name in self.moves):
            names = [name for name in self.moves if self.places[name] == source]
            subject = f"{listed(names, most=10)} {'move' if names[1:] else 'moves'}"
            yield f"{subject} from {name_of(view, source)} to {self.node.name}"
        if images := sorted({needed.image for needed in departure.images}):
            yield f"{listed(images, most=10)} will mean the stack's images on {self.node.name}"
        for row in self.groups:
            lost = released_copies_in_words(view, row)
            yield f"{row.title} loses its protection{lost and f', which deletes {lost}'}"
        if volumes := [name for name in departure.volumes if name in self.places]:
            yield f"Compose gets {listed(volumes, most=10)}, which backups no longer save"
        for path in departure.folders.values():
            yield f"{path} gets the app's files; its old files stay in {path}.before-compose-N"
        if slots := [f"{slot.service}.{slot.number}" for slot in departure.unnamed]:
            yield f"stopped containers hand Compose the unnamed volumes of {listed(slots, most=10)}"
        for spec in (spec for spec in self.specs if spec.mode.is_global and sources_of(spec.task)):
            yield f"the volumes of {spec.name} on other nodes stay there"
        yield from map(str, self.lost_names)


def last_specs(view: View, stack: str) -> tuple[ServiceSpec, ...]:
    """Return the stack's services and jobs in containers; after `down`, those that it had."""
    specs: Sequence[ServiceSpec] = [spec for spec in specs_in(view) if spec.stack == stack]
    if stack not in view.stacks and (revisions := revisions_of(view, stack)):
        specs = list(specs_of(revisions[-1].spec))
    own = (spec for spec in specs if spec.backup is None and not spec.task.is_one_off)
    return tuple(started(spec) for spec in own if spec.task.runtime is RuntimeKind.DOCKER)


def way_out(
    view: View,
    written: StackSpec,
    directory: str,
    folders: Mapping[str, str],
    local: Collection[NodeId],
    stored: Mapping[NodeId, Sequence[Item]],
) -> WayOut | None:
    """Return how the stack returns to Compose; None if the cluster has nothing of it any more.

    `written` is the stack as the file has it now. `folders` has the absolute path for each volume
    that stands for a folder of the project, and the nodes in `local` have the project's
    `directory`. `stored` has the nodes' volumes.

    :raises Conflict: if Compose would lack some data, or if a step is known to fail.
    """
    stack = written.name
    specs, revisions = last_specs(view, stack), revisions_of(view, stack)
    node = _target(view, specs, local)
    slots = [(spec, _checked(spec, held, stored)) for spec, held in _slots(view, specs, node)]
    data = [pair for spec, held in slots for pair in _data_of(view, spec, held)]
    has_unnamed = any(_needs_unnamed(*slot) for slot in slots)
    if stack not in view.stacks and not (data or has_unnamed):
        return None
    places, by_volume = dict(data), groups_by_volume(view)
    given = {for_slot(x, held.slot) for spec, held in slots for x in given_names_of(spec).values()}
    mounted = {x for spec in specs for x in volumes_for(spec.task, spec.name, "1") if "{{" not in x}
    given |= {for_slot(name, 1) for spec in specs for name in given_names_of(spec).values()}
    # Of two images with one name, that of the service with data gets the name.
    images = (x for spec in sorted(specs, key=writes_data) for x in images_needed(spec.task))
    departure = Departure(
        project=stack,
        directory=directory,
        mark=str(revisions[-1].created_at_ms if revisions else 0),
        services=tuple(spec.name.removeprefix(f"{stack}_") for spec in specs),
        images=tuple({needed.image: needed for needed in images}.values()),
        volumes=tuple(sorted(mounted - given - folders.keys())),
        folders={name: path for name, path in folders.items() if name in places},
        unnamed=tuple(slot for pair in slots if (slot := _unnamed(*pair, places))),
    )
    groups = {by_volume[name].id: by_volume[name] for name in places if name in by_volume}
    found = WayOut(
        node=node,
        departure=departure,
        specs=specs,
        places=places,
        groups=(*groups.values(),),
        lost_names=tuple(_lost_names(view, written, slots)),
    )
    causes = [*_unfit_cluster(view, found), *_unfit_volumes(view, found)]
    causes += _left_behind(view, node, slots, data)
    causes += (str(lost) for lost in found.lost_names if lost.finds_data)
    if departure.folders and node.id not in local:
        causes.append(
            f"the app has written to {listed(sorted(departure.folders.values()), most=3)}: run the "
            "command in the project's folder on the node on which Compose is to run"
        )
    if causes:
        raise refusal(stack, node.name, causes)
    return found


def refusal(stack: str, node: str, causes: Sequence[str]) -> Conflict:
    """Return the error that names all causes why the stack cannot return."""
    said = f"stack {stack} cannot return to Compose on {node}"
    return Conflict(said, details=list(dict.fromkeys(causes)), hint="no service was removed")


def _target(view: View, specs: Sequence[ServiceSpec], local: Collection[NodeId]) -> Node:
    """Return the node with the project's folder, or else the one with the most volumes."""
    names = {spec.name for spec in specs if not spec.mode.is_global}
    rows = [held for held in view.held_volumes.values() if held.service in names]
    homes = [node_id for held in rows for node_id in (held.node_id, *places_of(held).values())]
    nodes = [node for node in view.servers() if RuntimeKind.DOCKER in node.description.runtimes]
    if not nodes:
        raise Conflict("no node has a container engine", hint="meshswarm node ls")
    return min(
        nodes,
        key=lambda x: (
            x.id not in local,
            -homes.count(x.id),
            x.state is not NodeState.READY,
            x.name,
        ),
    )


def _slots(
    view: View, specs: Sequence[ServiceSpec], node: Node
) -> Iterator[tuple[ServiceSpec, HeldVolumes]]:
    """Yield the slots whose data Compose needs. A global service has only that of the node."""
    for spec in specs:
        numbers = [node.id] if spec.mode.is_global else range(1, max(spec.replicas, 1) + 1)
        for held in filter(None, (view.held_volumes.get(f"{spec.name}.{x}") for x in numbers)):
            yield spec, held


def _checked(
    spec: ServiceSpec, held: HeldVolumes, stored: Mapping[NodeId, Sequence[Item]]
) -> HeldVolumes:
    """Return the row without unnamed volumes if its node is known to have none of them."""
    own = (f"{held.unnamed_of}.{0 if spec.mode.is_global else held.slot}", renewal_of(spec.task))
    items = stored.get(held.node_id) if held.node_id else ()
    is_gone = items is not None and all((item.slot, item.renewal) != own for item in items)
    return evolve(held, unnamed_of=None) if is_gone or spec.mode.is_job else held


def _needs_unnamed(spec: ServiceSpec, held: HeldVolumes) -> bool:
    return held.unnamed_of is not None and spec.on_lost_node is LostNode.WAIT


def _data_of(view: View, spec: ServiceSpec, held: HeldVolumes) -> Iterator[tuple[str, NodeId]]:
    """Yield the slot's volumes and paths that bind it, each with its node."""
    places = places_of(held)
    for name in sorted(data_for(spec, spec.task, held.slot).keys() & places.keys()):
        group = groups_by_volume(view).get(name)
        yield name, group.primary if group else places[name]


def _unnamed(spec: ServiceSpec, held: HeldVolumes, places: Collection[str]) -> UnnamedSlot | None:
    names = {path: for_slot(name, held.slot) for path, name in given_names_of(spec).items()}
    names = {path: name for path, name in names.items() if name in places}
    if not (names or held.unnamed_of):
        return None
    return UnnamedSlot(
        service=spec.name.removeprefix(f"{spec.stack}_"),
        number=1 if spec.mode.is_global else int(held.slot),
        image=str(spec.task.image),
        given=names,
        service_id=held.unnamed_of or "",
        slot=0 if spec.mode.is_global else int(held.slot),
        renewal=renewal_of(spec.task),
    )


def _lost_names(
    view: View, written: StackSpec, slots: Sequence[tuple[ServiceSpec, HeldVolumes]]
) -> Iterator[LostName]:
    """Yield the host names of services with data that Compose's new containers would lack."""
    in_file = {spec.name: spec.task.options.get("hostname") for spec in written.services}
    with_data = (x for x in slots if x[1].unnamed_of or any(_data_of(view, *x)))
    for service, pairs in groupby(with_data, lambda pair: pair[0].name):
        (spec, held), *others = pairs
        if service not in in_file or spec.mode.is_job:
            continue
        if in_file[service] and view.service_named(service) is None:
            continue  # the tasks that could contradict the file are gone
        own = spec.task.options.get("hostname")
        if (name := own or name_in_slot(view, spec, held.slot)) and name != in_file[service]:
            yield LostName(
                service=service.removeprefix(f"{written.name}_"),
                name=f'"{name}"' if _LIKE_NUMBER.fullmatch(name) else name,
                has_others=bool(others) and not own,
                finds_data=_is_rabbitmq(spec.task),
            )


def _is_rabbitmq(task: TaskSpec) -> bool:
    """Return whether the task runs RabbitMQ, with a node name that follows from the host name."""
    paths = (f"{mount.target}/" for mount in task.mounts)
    has_path = any(path.startswith(f"{_RABBITMQ_DATA}/") for path in paths)
    *owners, image = repository_of(task.image or "").split("/")
    is_fixed = "@" in task.environment.get("RABBITMQ_NODENAME", "")
    is_fixed |= any(owner.startswith("bitnami") for owner in owners)  # as `rabbit@localhost`
    return (has_path or image == "rabbitmq") and not is_fixed


def _unfit_cluster(view: View, way: WayOut) -> Iterator[str]:
    stack = way.departure.project
    if not revisions_of(view, stack):  # an interrupted command would not find the services again
        yield f"{stack} has no revision: meshswarm up -d"
    for node in (node for node in view.sorted_nodes() if is_earlier(node, WITH_SAFE_DEFAULTS)):
        yield f"{node.name} runs an earlier release: meshswarm cluster upgrade"
    for node_id in sorted({way.node.id, *way.places.values()}):
        if node_id not in view.nodes or view.nodes[node_id].state is not NodeState.READY:
            yield f"{name_of(view, node_id)} is needed, but it is not ready: meshswarm node ls"
    for row in (row for row in way.groups if is_switching(row) or row.conversion or row.obstacle):
        yield f"{row.title} is not ready for a change: meshswarm volume ls"


def _unfit_volumes(view: View, way: WayOut) -> Iterator[str]:
    departure = way.departure
    changed = {*way.places, *(name for row in way.groups for name in row.volumes)}
    for spec in (spec for spec in specs_in(view) if spec.stack != departure.project):
        for name in sorted(x for x in changed for y in sources_of(spec.task) if can_mean(y, x)):
            yield f"{spec.name} mounts {name} too: remove that service first"
    for spec in way.specs:
        for source in sorted(set(sources_of(spec.task)) - {*given_names_of(spec).values()}):
            if "{{" in source:
                yield f"Compose cannot fill in the volume name {source} of {spec.name}"
        copies = {x.source for x in spec.task.mounts if x.no_copy and x.source in way.places}
        for name in (x for x in departure.volumes if x in copies and _OF_FOLDER.fullmatch(x)):
            yield (
                f"{name} has a folder that this file does not mount: name the deployed file, as in "
                "`meshswarm compose -f FILE down --to-compose`"
            )


def _left_behind(
    view: View,
    node: Node,
    slots: Sequence[tuple[ServiceSpec, HeldVolumes]],
    data: Sequence[tuple[str, NodeId]],
) -> Iterator[str]:
    """Yield a cause for all data that no move can bring to the node."""
    for name in sorted({name for name, _ in data}):
        homes = sorted({name_of(view, node_id) for other, node_id in data if other == name})
        if len(homes) > 1:
            yield f"{listed(homes)} each have other data in {name}: see `meshswarm status`"
        elif is_path(name) and homes != [node.name]:
            yield (
                f"{name} is on {homes[0]}: copy it to {posixpath.dirname(name)} on {node.name}, "
                "as `meshswarm help volumes` says"
            )
    for spec, held in slots:
        if _needs_unnamed(spec, held) and held.node_id and held.node_id != node.id:
            home = name_of(view, held.node_id)
            yield (
                f"the unnamed volumes of {held.key} cannot leave {home}: deploy the service with "
                "`standby: true`, or give their data up with "
                f"`meshswarm volume forget {held.key} --node {home} --force`"
            )
