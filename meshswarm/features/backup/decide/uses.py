"""Plan the use of any copy: in place, for other data, for single files, or beside the service."""

import posixpath
from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from shlex import quote

from attrs import evolve, frozen

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.features.backup.decide import restores
from meshswarm.features.backup.decide.copies import (
    BACKUP,
    FILE,
    Copy,
    copy_until,
    newest_copy,
    services_of,
)
from meshswarm.features.backup.decide.orders import image_nodes
from meshswarm.features.backup.decide.trials import start_order
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.backup import Opening, OriginKind, Part, Restore, is_inner_path
from meshswarm.model.given_names import split_generation
from meshswarm.model.host_data import below, device_path, is_path, is_within
from meshswarm.model.node import Availability, Node
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_backup import VOLUME_NAME
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.lookups.backups import Data, data_in, data_name, data_of, part_for, spec_named
from meshswarm.store.lookups.group_prospects import check_restore
from meshswarm.store.lookups.owners import Owners
from meshswarm.store.lookups.volume_transfers import holders, is_lost, name_of, node_with
from meshswarm.store.view import View

Paths = Mapping[str, tuple[str, ...]]

_LIST = "meshswarm backup ls"


@frozen(kw_only=True)
class Choice:
    """The data that a user wants back, and from when."""

    name: str
    sources: Sequence[Data]
    """The data that `name` means."""
    copies: Sequence[Copy]
    copy: Copy | None = None
    """The copy that the user has named. Without one, `until_ms` chooses among `copies`."""
    until_ms: int | None = None
    replays: bool = True
    """Whether WAL is replayed up to `until_ms`. It is not if that time is a backup's name."""
    paths: Sequence[str] = ()
    node: Node | None = None
    is_exact: bool = False
    """Whether exactly `sources` are restored. Otherwise the data that belongs to them may come
    along, and data that the copy lacks stays as it is."""

    def copy_for(self, view: View, data: Sequence[Data]) -> Copy:
        """Return the copy from which this data comes."""
        choose = copy_until if self.replays else newest_copy
        among = [copy for copy in self.copies if self.replays or copy.origin is None]
        copy = self.copy or choose(view, among, data, self.until_ms)
        if not copy.base:
            return copy
        base = Copy(content=view.backups[copy.base], reason=copy.reason, goal=copy.goal)
        return base.only([part.name for part in copy.content.parts])


def plan_swaps(view: View, choice: Choice, into: str | None = None) -> list[Restore]:
    """Return the restores that put the chosen data back in place, or into the target `into`."""
    if choice.is_exact:
        return [_exactly(view, choice)]
    sources, paths = with_paths(view, choice)
    pairs = _in_place(view, choice, sources) if into is None else _into(view, choice, sources, into)
    rows: list[Restore] = []
    for group in restores.groups_of(view, list(pairs)):
        assert group[0].node_id is not None, "shared data is never restored"
        given = {data.name: pairs.get(data, [data]) for data in group}
        data = [data for some in given.values() for data in some]
        if choice.copy is None and all(item.is_excluded for item in data):
            continue
        if row := _restore(
            view, choice.copy_for(view, data), group, group[0].node_id, given, paths
        ):
            if (into or row.paths) and is_lost(view, row.node_id):
                raise Conflict(
                    f"the data of {row.title} is on {group[0].node}, which is down",
                    hint="restore all of it in place, or start it empty with `volume forget`",
                )
            rows.append(restores.placed(view, row, group, choice.node, rows))
            _refuse_emptied(choice, row, rows[-1], group)
    if not rows:
        raise _lacks(choice)
    if choice.copy is not None and choice.copy.is_of_unknown_slot and len(rows) > 1:
        raise Invalid(
            f"{choice.copy.name} has the data of one replica, and it is not known of which",
            hint=f"name the replica that gets it, such as {rows[0].slots[0]}",
        )
    return rows


def _refuse_emptied(choice: Choice, row: Restore, placed: Restore, group: Sequence[Data]) -> None:
    """Refuse a restore away from a lost node if it would empty data that may exist elsewhere."""
    emptied = set(placed.names) - set(row.names) if choice.copy else ()
    for data in (data for data in group if data.name in emptied and not data.is_excluded):
        way = "restore each volume: meshswarm backup restore VOLUME FILE --volume-only --node NODE"
        if any(part_for(copy.content, data) for copy in choice.copies if copy.kind == BACKUP):
            way = f"first bring all data back: meshswarm backup restore {quote(data.name)}"
        elif row.origin is None:
            continue
        said = f"{data.node} is down, and {row.backup} lacks {data.name}, which would start empty"
        raise Conflict(said, hint=way)


def _lacks(choice: Choice) -> NotFound:
    if choice.copy is not None:
        hint = f"{_LIST} {quote(choice.name)}"
        return NotFound(f"{choice.copy.name} has no data that {choice.name} uses", hint=hint)
    hint = "meshswarm backup status"
    return NotFound(f"no backup has data of {choice.name} that a node can take", hint=hint)


def _restore(
    view: View,
    copy: Copy,
    group: Sequence[Data],
    node_id: NodeId,
    given: Mapping[str, Sequence[Data]],
    paths: Paths,
) -> Restore | None:
    """Return the restore of a group; None if the copy has nothing for the group.

    `given` lists the possible sources of each name. The first source that the copy has is used.
    """
    parts: dict[str, Part] = {}
    for name, some in given.items():
        saved = (
            part_for(copy.content, data) for data in some if copy.origin or not data.is_excluded
        )
        if part := next(filter(None, saved), None):
            parts[name] = part
    if not parts:
        return None
    for name, held in copy.paths.items():
        if not all(any(is_within(path, x) for x in held) for path in paths.get(name, ())):
            raise Conflict(f"{copy.name} has only {listed(held, most=5)} of {name}", hint=_LIST)
    for data in (data for some in given.values() for data in some if copy.origin is None):
        for folder, path in product(data.skipped, paths.get(data.name, ())):
            if is_within(path, folder):
                raise Conflict(f"{data.name}/{folder} is excluded from backups", hint=_LIST)
    only = {**copy.paths, **paths}
    only = {name: only[part.name] for name, part in parts.items() if part.name in only}
    with_dumps = copy.kind in (BACKUP, FILE) and not only  # in the others, a dump is older
    row = restores.restore_of(
        view, group, node_id, copy.name, parts, with_dumps=with_dumps, goal=copy.goal
    )
    is_sent = copy.origin is not None and copy.origin.kind is OriginKind.UPLOAD
    if is_sent and not row.empties:  # the database beside the dump may be newer
        row = evolve(row, imports=(), trials=())
    return restores.with_goal(evolve(row, origin=copy.origin, paths=only), copy.goal)


# --- a single volume, or a volume group -----------------------------------------------------------


def only_volume(view: View, copies: Sequence[Copy], name: str, node: str | None) -> Choice:
    """Return the choice of one volume without its services. The volume need not exist yet."""
    target, lost = _node_of_volume(view, name, node)
    if not VOLUME_NAME.fullmatch(name):
        raise Invalid(f"{name!r:.100} is not a valid name of a volume")
    sources = [evolve(_volume_on(view, lost or target, name), services=())]
    return Choice(name=name, sources=sources, copies=copies, node=view.nodes[target], is_exact=True)


def whole_group(view: View, copies: Sequence[Copy], group: VolumeGroup) -> Choice:
    """Return the choice of all volumes of a volume group, on its primary."""
    sources = [_volume_on(view, group.primary, name) for name in group.names]
    return Choice(name=group.title, sources=sources, copies=copies, is_exact=True)


def _volume_on(view: View, node_id: NodeId, name: str) -> Data:
    unused = Data(name=name, node_id=node_id, node=name_of(view, node_id), slots=(), services=())
    data = next((x for x in data_in(view) if (x.name, x.node_id) == (name, node_id)), unused)
    return evolve(data, is_excluded=False)


def _node_of_volume(view: View, volume: str, named: str | None) -> tuple[NodeId, NodeId | None]:
    """Return the node to restore onto, and the lost node whose place it takes, if any."""
    target, held = node_with(view, volume, named, "--node", to_act=True), holders(view, volume)
    if is_lost(view, target):
        raise Conflict(
            f"{name_of(view, target)} is down", hint="restore onto another node with --node NODE"
        )
    check_restore(view, volume, target)
    if not held or target in held:
        return target, None
    lost = [node_id for node_id in held if is_lost(view, node_id)]
    if len(lost) == 1:
        return target, lost[0]
    names = ", ".join(name_of(view, node_id) for node_id in lost or held)
    if lost:
        raise Conflict(
            f"each of the lost nodes {names} had its own {volume}",
            hint=f"give up all but one: meshswarm volume forget {volume} --node NODE",
        )
    raise Conflict(
        f"{volume} is on {names}, so no task would use a copy on {name_of(view, target)}",
        hint="restore it where it is, and then use `meshswarm volume move`",
    )


def _exactly(view: View, choice: Choice) -> Restore:
    """Return the restore of the chosen volumes. Those that the copy lacks start empty."""
    copy, home = choice.copy_for(view, choice.sources), choice.sources[0].node_id
    assert home is not None, "these choices have a node"
    # A file fits any volume, as when it fills a staging copy.
    others = [data_of(part) for part in copy.content.parts if copy.kind == FILE]
    given = {data.name: [data, *others] for data in choice.sources}
    if (row := _restore(view, copy, choice.sources, home, given, {})) is None:
        raise _lacks(choice)
    row = evolve(row, empties=tuple(name for name in given if name not in row.names))
    if choice.node is None or choice.node.id == home:
        return row
    return evolve(row, node_id=choice.node.id, replaces=home)


# --- where the data goes ------------------------------------------------------------------------


def _mounts(view: View, data: Data) -> Iterator[tuple[ServiceSpec, str, Mount]]:
    """Yield each mount of the data, with its service and the number of the slot."""
    for slot in data.slots:
        service, _, number = slot.rpartition(".")
        if (spec := spec_named(view, service)) is not None:
            own = [mount for mount in spec.task.mounts if data_name(mount, slot) == data.name]
            own = [Mount(kind=MountKind.VOLUME, target=data.target)] if data.target else own
            yield from ((spec, number, mount) for mount in own)


def _in_place(view: View, choice: Choice, sources: Sequence[Data]) -> dict[Data, list[Data]]:
    """Map live data to its sources: itself, then any earlier unnamed volume at its path."""
    unnamed = [source for source in sources if source.target]
    if unnamed and not any(source.services for source in sources):
        raise Conflict(
            f"{unnamed[0].target} is an unnamed volume, which is not restored in place",
            hint="mount a named volume there, run `meshswarm up -d`, and restore the service "
            "again; `backup open`, --into and --to work without that",
        )
    if not any(source.node_id or source.services for source in sources):
        raise NotFound(
            f"a backup has the data of {choice.name}, but no service uses that data now",
            hint="start the service once with `meshswarm up -d`, and then restore it",
        )
    found = {}
    is_used = any(source.services for source in sources)
    living = restores.data_named(view, choice.name) if is_used else sources
    for data in (x for x in living if x in sources and x.node_id):
        places = {(f"{spec.name}.{slot}", x.target) for spec, slot, x in _mounts(view, data)}
        first, _ = split_generation(data.name)
        renewed = (
            x for x in sources if x.name != data.name and split_generation(x.name)[0] == first
        )
        earlier = sorted(renewed if places else (), key=lambda x: -split_generation(x.name)[1])
        found[data] = [data, *earlier, *(x for x in unnamed if (x.slots[0], x.target) in places)]
    return found


def _into(view: View, choice: Choice, sources: Sequence[Data], into: str) -> dict[Data, list[Data]]:
    """Map each volume or path of `into` to the source data that has the same role."""
    targets = _targets(view, choice, sources, into)
    roles = {data: _roles(view, data) for data in (*sources, *targets)}
    found: dict[Data, list[Data]] = {}
    for kind in range(2 if into in view.stacks else 3):
        left = [data for data in sources if not any(data in some for some in found.values())]
        for target in (data for data in targets if data not in found):
            fitting = [data for data in left if roles[data][kind] & roles[target][kind]]
            if len([data for data in fitting if data.services] or fitting) == 1:
                found[target] = fitting
    if not found and len(targets) == len(sources) == 1 and into not in view.stacks:
        found = {targets[0]: list(sources)}
    if not found:
        raise Conflict(
            f"it is not clear which data of {choice.name} belongs where in {into}",
            details=[f"{choice.name} has {_names(sources)}", f"{into} has {_names(targets)}"],
            hint="name one volume each: meshswarm backup restore VOLUME --into VOLUME",
        )
    for target in found:
        _refuse_shared(view, target, choice, into)
    return found


def _roles(view: View, data: Data) -> list[set[object]]:
    """Return three sets of keys that match a source to a target, the most reliable first."""
    mounts = list(_mounts(view, data))
    stack = next((spec.stack for spec, _, _ in mounts), None) or data.name.partition("_")[0]
    numbers = {slot.rpartition(".")[2] for slot in data.slots} or {"1"}
    return [
        {(spec.name.removeprefix(f"{stack}_"), slot, mount.target) for spec, slot, mount in mounts},
        {(data.name.removeprefix(f"{stack}_"), slot) for slot in numbers},
        {(slot, mount.target) for _, slot, mount in mounts},
    ]


def _targets(view: View, choice: Choice, sources: Sequence[Data], into: str) -> list[Data]:
    """Return the data that `into` means. A single volume may also go into a new volume."""
    try:
        return restores.data_named(view, into)
    except NotFound as error:
        is_service = into in view.service_ids or into in view.stacks
        if is_service or [data.name for data in sources] != [choice.name]:
            way = f"deploy it first; for a new volume, name one of {_names(sources)} as the source"
            raise NotFound(error.message, details=error.details, hint=way) from None
    if not VOLUME_NAME.fullmatch(into):
        raise Invalid(f"{into!r:.100} is not a valid name of a volume")
    if choice.paths:
        raise NotFound(f"there is no volume {into} for single files", hint="use --to FILE")
    node_id = _node_for(view, choice, choice.copy_for(view, sources), sources)
    return [_volume_on(view, node_id, into)]


def _refuse_shared(view: View, target: Data, choice: Choice, into: str) -> None:
    """Refuse data that the source or another stack uses too, since `--into` must not touch them."""
    place = _place(view, target)
    places = {data: _place(view, data) for data in data_in(view) if data.node_id == target.node_id}
    near = [data for data, its in places.items() if is_within(its, place) or is_within(place, its)]
    specs = [spec for data in near for spec, _, _ in _mounts(view, data)]
    is_of_several = len({spec.stack for spec in specs}) > 1 and target.name != into
    if is_of_several or any(data in choice.sources for data in near):
        users = listed(sorted({spec.name for spec in specs}) or [choice.name])
        raise Conflict(
            f"{place} is the live data of {users}, which --into never replaces",
            hint=f"give {into} a volume or path of its own; or restore in place, without --into",
        )


def _place(view: View, data: Data) -> str:
    """Return the folder that the data's volume binds, or else the data's name."""
    devices = (device_path(mount.driver_options) for _, _, mount in _mounts(view, data))
    return next(filter(None, devices), data.name)


def _names(data: Sequence[Data]) -> str:
    return listed(sorted({item.name for item in data}), most=5)


def with_paths(view: View, choice: Choice) -> tuple[Sequence[Data], Paths]:
    """Return the data that has the chosen paths, and these paths relative to it."""
    if not choice.paths:
        return choice.sources, {}
    found: dict[str, set[str]] = {}
    for path in map(posixpath.normpath, choice.paths):
        for name, inner in _places_of(view, choice, path):
            if not is_inner_path(inner):
                raise Invalid(
                    f"{path!r:.100} is not a file or folder inside {name}",
                    hint=f"for all of it, name {name} and leave --path out",
                )
            found.setdefault(name, set()).add(inner)
    paths = {
        name: tuple(sorted(x for x in own if not any(below(other, [x]) for other in own)))
        for name, own in found.items()
    }
    return [data for data in choice.sources if data.name in paths], paths


def _places_of(view: View, choice: Choice, path: str) -> set[tuple[str, str]]:
    """Resolve a path in the container or in the only volume to pairs of volume and inner path."""
    mounts = [(data, spec, x) for data in choice.sources for spec, _, x in _mounts(view, data)]
    names = {data.name for data in choice.sources}
    if not is_path(path) and len(names) == 1:
        return {(names.pop(), path)}
    around = [mount for mount in mounts if is_within(path, mount[2].target)]
    around = [near for near in around if near[1].name == choice.name] or around
    around = [near for near in around if near[2].target == max(x.target for _, _, x in around)]
    if not around or len({data.name for data, _, _ in around if not data.target}) > 1:
        raise Invalid(
            f"{path!r:.100} is not inside exactly one volume of {choice.name}",
            details=sorted(
                {f"{spec.name} has {data.name} at {x.target}" for data, spec, x in mounts}
            ),
            hint="give the path in the container; or name a volume, and a path relative to it",
        )
    return {
        (data.name, "/".join(filter(None, (x.subpath, *below(x.target, [path])))))
        for data, _, x in around
    }


# --- openings -----------------------------------------------------------------------------------


def plan_export(view: View, choice: Choice) -> Restore:
    """Return the opening from which a client reads one volume."""
    sources, paths = with_paths(view, choice)
    copy = choice.copy_for(view, sources)
    saved = [data for data in sources if part_for(copy.content, data)]
    if len(saved) > 1:
        raise Invalid(
            f"a tar file holds one volume, but {choice.name} has {len(saved)}: {_names(saved)}",
            hint="name one volume, or one replica as SERVICE.SLOT",
        )
    bare = [evolve(data, services=()) for data in saved]  # so that no dump is imported
    return _opening(view, choice, copy, bare, paths)


def plan_open(view: View, choice: Choice, *, is_idle: bool = False) -> Restore:
    """Return the opening that runs one replica of a service on the copy."""
    slot = _slot_of(view, choice)
    sources = [data for data in choice.sources if slot in data.slots]
    copy, spec = choice.copy_for(view, sources), spec_named(view, slot.rpartition(".")[0])
    if spec is None and copy.origin is not None:
        raise Conflict(
            f"{slot.rpartition('.')[0]} was removed, and {copy.name} has only its data",
            hint="deploy the service again; or get the files: meshswarm backup restore "
            f"{quote(sources[0].name)} {copy.name} --to FILE",
        )
    is_idle |= bool(copy.paths) or (spec is not None and len(start_order(view, spec)) != 1)
    own = () if is_idle or spec is None else (spec.name,)
    group = [evolve(data, services=own if data.services else (), slots=(slot,)) for data in sources]
    row = _opening(view, choice, copy, group, {})
    opening = evolve(row.opening or Opening(), is_idle=is_idle)
    return evolve(row, title=slot.rpartition(".")[0], trials=(slot,), opening=opening)


def _slot_of(view: View, choice: Choice) -> str:
    slots = sorted({slot for data in choice.sources for slot in data.slots})
    if named := [slot for slot in slots if choice.name in (slot, slot.rpartition(".")[0])]:
        return named[0]
    services = sorted({slot.rpartition(".")[0] for slot in slots})
    services = [service for service in services if service in view.service_ids] or services
    if len(services) != 1:
        raise Invalid(
            f"{listed(services) or 'no services'} use the data of {choice.name}",
            hint="name one service; or get the files: meshswarm backup restore VOLUME --to FILE",
        )
    return next(slot for slot in slots if slot.rpartition(".")[0] == services[0])


def _opening(view: View, choice: Choice, copy: Copy, data: Sequence[Data], paths: Paths) -> Restore:
    given = {item.name: [evolve(item, is_excluded=False)] for item in data}
    row = _restore(view, copy, data, _node_for(view, choice, copy, data), given, paths)
    if row is None:
        raise _lacks(choice)
    name = min(services_of(data[0]), default=data[0].name)
    stack = spec.stack if (spec := spec_named(view, name)) else None
    folders = {name: name for name in row.names if is_path(name)}
    return evolve(row, folders=folders, opening=Opening(stack=stack or Owners(view).by_name(name)))


def _node_for(view: View, choice: Choice, copy: Copy, data: Sequence[Data]) -> NodeId:
    """Return the node that stages a copy. Prefer the copy's node, then the live data's node."""
    nodes = (view.nodes[node_id] for node_id in image_nodes(view))
    able = [x.id for x in nodes if x.availability is Availability.ACTIVE and not x.is_unhealthy]
    best = [copy.origin and copy.origin.node_id, *(item.node_id for item in data), *able]
    for node_id in [choice.node.id] if choice.node else best:
        if node_id is not None and node_id in able:
            return node_id
    who = f"{choice.node.name} takes no" if choice.node else "no node takes"
    raise Conflict(f"{who} new containers now", hint="meshswarm node ls")
