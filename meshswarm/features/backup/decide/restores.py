"""Plan restores and drills: which data comes from which backup, and onto which node."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from shlex import quote

from attrs import Factory, evolve, frozen

from meshswarm.control.colocation.groups import groups_in
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.fit import WITHOUT_COMPANY, fit
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.units import ANY_SLOT, Unit
from meshswarm.control.volumes.homes import forget_command
from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.features.backup.decide.orders import connected, image_nodes, volume_groups_with
from meshswarm.features.backup.decide.snapshots import foreign_arch
from meshswarm.features.backup.decide.trials import is_drilled, start_order
from meshswarm.formats.wording import listed, size, utc_time
from meshswarm.ids import NodeId, digest_id
from meshswarm.model.backup import Backup, Import, Part, PartKind, Restore
from meshswarm.model.host_data import device_path, is_path
from meshswarm.model.node import Node
from meshswarm.model.postgres import Goal
from meshswarm.model.service import ServiceSpec
from meshswarm.store.lookups.backups import (
    Data,
    check_target,
    data_in,
    data_name,
    dump_of,
    newest_first,
    newest_with,
    part_for,
    spec_named,
)
from meshswarm.store.lookups.images import irreplaceable
from meshswarm.store.lookups.restored import awaits_restore, former_name, old_nodes
from meshswarm.store.lookups.streams import can_keep
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.lookups.volume_transfers import is_lost
from meshswarm.store.lookups.volumes import name_for
from meshswarm.store.topics.volumes import ForgetVolumes
from meshswarm.store.versions import WITH_ARCHIVES, is_earlier
from meshswarm.store.view import View


def all_data_named(view: View, name: str) -> list[Data]:
    """Return the data of the service, slot, volume, path or stack with this name."""
    known = data_in(view)
    found = [
        data for data in known if name in data.services or (name in data.slots and data.services)
    ]
    found = found or [data for data in known if data.name == name]
    found = found or [data for data in known if name in {s.stack for s in _specs(view, [data])}]
    if not found and name in saved_names(view):
        raise NotFound(
            f"a backup has the data of {name}, but no service uses that data now",
            hint="start the service once with `meshswarm up -d`, and then restore it",
        )
    if not found:
        names = sorted({name for data in known for name in data.services or [data.name]})
        raise NotFound(
            f"there is no service, volume or stack {name!r:.100} with data",
            details=[f"these have data: {listed(names, most=10)}"] if names else [],
            hint="`meshswarm volume ls` lists the data; start a removed service once, and then "
            "restore it",
        )
    return found


def saved_names(view: View) -> set[str]:
    """Return the volumes, paths and services of which a backup has data."""
    parts = [
        part for row in view.backups.values() for part in row.parts if part.slots and part.snapshot
    ]
    return {part.name for part in parts} | {
        x.rpartition(".")[0] for part in parts for x in part.slots
    }


def data_named(view: View, name: str) -> list[Data]:
    """Return the data that a restore of this name means. If some of it is stranded, only that."""
    found = all_data_named(view, name)
    own = [data for data in found if data.node_id is not None]
    if not own:
        raise Invalid(
            f"{found[0].name} is on storage that the nodes share, which meshswarm never overwrites",
            hint="--to FILE writes its copy to a tar file, and --into takes a node's own volume",
        )
    return [data for data in own if is_stranded(view, data)] or own


def is_stranded(view: View, data: Data) -> bool:
    """Return whether the data is on a lost node, and belongs to a slot that can change its node."""
    is_global = bool(data.slots) and all(slot.endswith(f".{data.node_id}") for slot in data.slots)
    return data.node_id is not None and is_lost(view, data.node_id) and not is_global


def groups_of(view: View, data: Sequence[Data]) -> list[list[Data]]:
    """Group the data by restore. From a lost node, all co-located data comes along."""
    colocated = groups_in(view)

    def links(one: Data) -> Iterator[str]:
        yield from volume_groups_with(view, one)
        for slot, spec in _users(view, [one]):
            yield from colocated[spec.name].names if spec.name in colocated else ()
            if spec.task.main_service:
                yield f"{spec.task.main_service}.{slot.rpartition('.')[2]}"

    stranded = connected((item for item in data_in(view) if is_stranded(view, item)), links)
    present = [item for item in data if item.node_id and not is_lost(view, item.node_id)]
    return [*(g for g in stranded if any(item in data for item in g)), *connected(present, links)]


def plan_restore(
    view: View,
    group: Sequence[Data],
    *,
    until_ms: int | None = None,
    node: Node | None = None,
    planned: Sequence[Restore] = (),
) -> Restore:
    """Return the restore of a group from the newest backup, or the newest up to `until_ms`.

    `planned` are the restores that begin with it. Raises `NotFound` if no backup has the data, and
    `Conflict` if no node can take it.
    """
    source = group[0].node_id
    assert source is not None, "shared data is never restored"
    row = _content(view, group, source, until_ms)
    return placed(view, row, group, node, planned)


def placed(
    view: View, row: Restore, group: Sequence[Data], node: Node | None, planned: Sequence[Restore]
) -> Restore:
    """Return the restore with the node that gets the data. Raises `Conflict` if none can."""
    source = row.node_id
    if is_lost(view, source):
        target = _target(view, row, group, [node] if node else view.servers(), planned)
        row = evolve(_with_empties(row, group), node_id=target, replaces=source)
    elif node is not None and node.id != source:
        raise Conflict(
            f"the data of {row.title} is on {group[0].node}, so it is restored there",
            hint="leave out --node, and use `meshswarm volume move` afterwards",
        )
    check_target(view, row)
    return row


def _content(view: View, group: Sequence[Data], node_id: NodeId, until_ms: int | None) -> Restore:
    title = _title_of(view, group)
    wanted = [data for data in group if not data.is_excluded]
    backup = newest_with(view, [data for data in wanted if data.services] or wanted, until_ms)
    if backup is None:
        when = "" if until_ms is None else f" up to {utc_time(until_ms)}"
        raise NotFound(f"no backup{when} has the data of {title}", hint="meshswarm backup ls")
    parts = {data.name: part for data in wanted if (part := part_for(backup, data))}
    goal = Goal(at_ms=until_ms or 0)
    return with_goal(restore_of(view, group, node_id, backup.id, parts, goal=goal), goal)


def with_goal(row: Restore, goal: Goal | None) -> Restore:
    """Return the restore with this goal, if it has WAL to replay."""
    return evolve(row, goal=goal) if any(part.recovery for part in row.parts) else row


def _title_of(view: View, group: Sequence[Data]) -> str:
    services = sorted({_title(slot, spec, group) for slot, spec in _users(view, group)})
    return listed(services or [data.name for data in group], most=3)


def restore_of(
    view: View,
    group: Sequence[Data],
    node_id: NodeId,
    copy: str,
    parts: Mapping[str, Part],
    *,
    with_dumps: bool = True,
    goal: Goal | None = None,
) -> Restore:
    """Return the restore that fills the group from `parts`, which are keyed by target name."""
    dumps = filter(None, (dump_of(view, name) for name in parts if with_dumps))
    users, names = _users(view, group), {data.name for data in group}
    imports, trials, rebuilt = [], {}, set()
    # The WAL reaches a later time than a dump, so it takes the place of one.
    replayed = {name for name, part in parts.items() if part.recovery and goal}
    for dump in (spec for spec in dumps if spec.restore):
        for slot, spec in [user for user in users if user[1].name == dump.service][:1]:
            own = {
                name_for(rebuild, spec.name, slot.rpartition(".")[2]) for rebuild in dump.rebuilds
            }
            # The user may also have asked for the dump's volume alone.
            if own <= names - replayed:
                imports.append(Import(service=spec.name, command=dump.restore))
                trials[spec.name] = slot
                rebuilt |= own
    devices = {
        data_name(mount, slot): device_path(mount.driver_options)
        for slot, spec in users
        for mount in spec.task.mounts
    }
    folders = {name: name if is_path(name) else devices.get(name, "") for name in sorted(names)}
    return Restore(
        id=_new_id(view, node_id, group[0].name),
        title=_title_of(view, group),
        backup=copy,
        node_id=node_id,
        parts=tuple(evolve(part, name=name) for name, part in parts.items() if name not in rebuilt),
        sources={name: part.name for name, part in parts.items() if name != part.name},
        empties=tuple(sorted(rebuilt)),
        folders={name: folder for name, folder in folders.items() if folder},
        slots=tuple(sorted({slot for data in group for slot in data.slots})),
        trials=tuple(trials.values()),
        imports=tuple(imports),
    )


def _title(slot: str, spec: ServiceSpec, group: Sequence[Data]) -> str:
    if spec.mode.is_global:
        return f"{spec.name} on {group[0].node}"
    return slot if spec.replicas > 1 else spec.name


def _with_empties(row: Restore, group: Sequence[Data]) -> Restore:
    """Let the data start empty that services need, and the backup does not have."""
    missing = (data.name for data in group if data.services and data.name not in row.names)
    return evolve(row, empties=(*row.empties, *missing))


def _target(
    view: View,
    restore: Restore,
    group: Sequence[Data],
    nodes: Sequence[Node],
    planned: Sequence[Restore],
) -> NodeId:
    """Return the fitting node with the least data. A host that took the old one's name is best."""
    names, specs = {data.name for data in group}, _specs(view, group)
    held = [(data.node_id, data.name) for data in data_in(view)]
    held += [(row.node_id, name) for row in planned for name in row.names]
    unit = Unit(
        tasks=tuple((spec.name, spec.task) for spec in specs),
        slots=frozenset((spec.name, ANY_SLOT) for spec in specs),
    )
    occupancy, reasons, fitting = Occupancy(PassState(view, view.clock_ms), unit), [], []
    for node in (node for node in nodes if len(nodes) == 1 or not is_lost(view, node.id)):
        against = [f"has its own {name}" for on, name in held if on == node.id and name in names]
        against += map(str, fit(unit, node, occupancy.of(node.id), WITHOUT_COMPANY))
        against += [] if node.id in image_nodes(view) else ["runs no containers now"]
        if is_earlier(node, WITH_ARCHIVES) and any(
            x.recovery and not x.recovery.label for x in restore.parts
        ):
            against.append("cannot replay this WAL before its upgrade")
        if against:
            reasons.append(f"{node.name} {against[0]}")
        else:
            fitting.append(node)
    if not fitting:
        raise Conflict(
            f"no node can take {listed(sorted(names), most=3)}",
            details=reasons[:10],
            hint="add a node, or change the placement with `meshswarm service update`",
        )
    amounts, needs_pool = Counter(on for on, _ in held), any(spec.standby for spec in specs)

    def rank(node: Node) -> tuple[bool, bool, bool, int]:
        lacks_pool = needs_pool and not can_keep(node, specs)
        is_foreign = any(foreign_arch(part, node) for part in restore.parts)
        return lacks_pool, is_foreign, group[0].node != f"old-{node.name}", amounts[node.id]

    return min(fitting, key=rank).id


def plan_drills(view: View) -> list[Restore]:
    """Return the drills that try the newest backup of each service, and read all other parts."""
    present = [data for data in data_in(view) if data.node_id and not is_lost(view, data.node_id)]
    found = [
        _drill(view, group, group[0].node_id)
        for group in groups_of(view, [data for data in present if data.services])
        if group[0].node_id and newest_with(view, (data for data in group if not data.is_excluded))
    ]
    saved = (row for row in newest_first(view) if any(part.snapshot for part in row.parts))
    backup, tried = next(saved, None), {part for row in found for part in row.parts}
    rest = [
        part for part in (backup.parts if backup else ()) if part.snapshot and part not in tried
    ]
    nodes = image_nodes(view) or [
        node_id for node_id in sorted(view.nodes) if not is_lost(view, node_id)
    ]
    if backup is not None and rest and nodes:
        title, key = "the rest of the backup", _new_id(view, nodes[0], "")
        row = Restore(id=key, title=title, backup=backup.id, node_id=nodes[0], parts=tuple(rest))
        found.append(evolve(row, is_drill=True))
    return found


def _drill(view: View, group: Sequence[Data], node_id: NodeId) -> Restore:
    """Return the drill of a group. The services that it needs run too, on their own saved data."""
    row = _with_empties(_content(view, group, node_id, None), group)
    own = {spec.name: slot for slot, spec in _users(view, group)[::-1]}
    specs = {spec.name: spec for spec in _specs(view, group)}
    alone = evolve(
        row, trials=tuple(sorted(own[x] for x in own if is_drilled(specs[x]))), is_drill=True
    )
    orders = [start_order(view, specs[name]) for name in sorted(own)]
    slots = tuple(dict.fromkeys(own.get(name, f"{name}.1") for some in orders for name in some))
    if all(len(some) < 2 for some in orders):
        return evolve(alone, trials=slots)
    more = [data for data in data_in(view) if data.services and {*data.slots} & {*slots}]
    wider = [*group, *(data for data in more if data not in group)]
    saved = [data for data in wider if not data.is_excluded]
    is_plain = len({data.name for data in wider}) == len(wider) and all(x.node_id for x in saved)
    if not (is_plain and newest_with(view, saved)):
        return alone
    joint = _with_empties(_content(view, wider, node_id, None), wider)
    return evolve(joint, title=row.title, trials=slots, is_drill=True, is_joint=True)


def plan_images(view: View, backup: Backup) -> Restore | None:
    """Return the restore of the images in a backup; None if it has none."""
    parts = tuple(part for part in backup.parts if part.kind is PartKind.IMAGES and part.snapshot)
    if not parts:
        return None
    if not (nodes := image_nodes(view)):
        raise Conflict("no node with an engine can take the images", hint="meshswarm node ls")
    key = _new_id(view, nodes[0], "")
    return Restore(id=key, title="the images", backup=backup.id, node_id=nodes[0], parts=parts)


def _users(view: View, group: Sequence[Data]) -> list[tuple[str, ServiceSpec]]:
    """Return the slots that mount some of the data now, each with its spec."""
    slots = {s for data in group for s in data.slots if s.rpartition(".")[0] in data.services}
    specs = ((slot, spec_named(view, slot.rpartition(".")[0])) for slot in sorted(slots))
    return [(slot, spec) for slot, spec in specs if spec is not None]


def _specs(view: View, group: Sequence[Data]) -> list[ServiceSpec]:
    return [spec for _, spec in _users(view, group)]


def _new_id(view: View, node_id: NodeId, name: str) -> str:
    return digest_id("restore", view.index, view.clock_ms, node_id, name)[:7]


# --- bringing the data of the old nodes back into a restored cluster ------------------------------
# Only data that is still bound to an old node is planned, so a repetition overwrites nothing.


@frozen
class Rebuild:
    """The work that is left."""

    restores: list[Restore] = Factory(list)
    empties: list[ForgetVolumes] = Factory(list)
    """The commands that let excluded data start empty."""
    obstacles: list[str] = Factory(list)
    """The data that services wait for until a user acts, each with the command that helps."""
    warnings: list[str] = Factory(list)
    """The data that does not come back, and that no service waits for."""


def plan_rebuild(view: View, backup: str, *, accepts_sizes: bool = False) -> Rebuild:
    """Return the work that is left in a cluster which began with the state of this backup."""
    plan = Rebuild(warnings=list(_never_restored(view)))
    for part in view.backups[backup].parts if backup in view.backups else ():
        if part.kind is PartKind.IMAGES and part.failure:
            way = "`meshswarm image ls` shows those that you must push or build again"
            plan.warnings.append(f"the backup {backup} lacks images ({part.failure}); {way}")
    groups = groups_of(view, _stranded(view))
    for group in sorted(groups, key=lambda group: not _services(group)):
        node_id, names = group[0].node_id, tuple(data.name for data in group)
        assert node_id is not None, "stranded data has a node"
        wanted = [data for data in group if not data.is_excluded]
        if not _services(wanted) and newest_with(view, wanted) is None:
            plan.empties.append(ForgetVolumes(node_id=node_id, names=names, force=True))
            continue
        said = plan.obstacles if _services(group) else plan.warnings
        title = listed(_services(group) or names, most=3)
        doubts = (_doubt(view, data, backup, accepts_sizes) for data in wanted if data.services)
        if found := [f"{title}: {doubt}" for doubt in doubts if doubt]:
            said.extend(found)
            continue
        try:
            plan.restores.append(plan_restore(view, group, planned=plan.restores))
        except (Conflict, NotFound) as error:
            reasons = f" ({listed(error.details, '; ', most=3)})" if error.details else ""
            said.append(f"{title}: {error.message}{reasons}; {error.hint or 'meshswarm volume ls'}")
    return plan


def _stranded(view: View) -> list[Data]:
    old = (data for data in data_in(view) if awaits_restore(view, data.node_id))
    return [data for data in old if is_stranded(view, data)]


def _services(group: Sequence[Data]) -> list[str]:
    return sorted({name for data in group for name in data.services})


def _doubt(view: View, data: Data, backup: str, accepts_sizes: bool) -> str:
    """Return why a user must choose what becomes of the data; "" if the backup has it whole."""
    saved = {row.id: part for row in newest_first(view) if (part := part_for(row, data))}
    if not saved:
        forget = forget_command(view, [data.name], filter(None, [data.node_id]))
        force = " --force" if data.name in groups_by_volume(view) else ""
        return f"no backup has {data.name}; to start it empty: {forget}{force}"
    good = next((key for key, part in saved.items() if not part.has_shrunk), None)
    command = f"meshswarm backup restore {quote(data.services[0])} --at {good or max(saved)}"
    if backup not in saved:
        return f"the backup {backup} lacks {data.name}; to take an earlier one: {command}"
    if saved[backup].has_shrunk and good and not accepts_sizes:
        left = f"only {size(saved[backup].size_bytes)} left of {data.name}"
        return f"the backup {backup} has {left}; to take the last one before that: {command}"
    return ""


def _never_restored(view: View) -> Iterator[str]:
    for saved in (
        part
        for row in newest_first(view)[:1]
        for part in row.parts
        if part.target and part.size_bytes
    ):
        service = saved.slots[0].rpartition(".")[0]
        yield (
            f"the unnamed volume of {service} at {saved.target} starts empty; for its data, "
            f"mount a named volume there, and run: meshswarm backup restore {quote(service)}"
        )
    for data in (data for data in data_in(view) if data.services and not data.is_excluded):
        if data.node_id is None:
            said = f"{data.name} is on shared storage, which is left as it is"
        elif awaits_restore(view, data.node_id) and not is_stranded(view, data):
            said = f"{data.name} of {data.node} belongs to a global service, which starts empty"
        else:
            continue
        part = next(filter(None, (part_for(row, data) for row in newest_first(view))), None)
        way = part and f"for its files: restic restore {part.snapshot[:8]} --target FOLDER"
        yield f"{said}; {way or 'no backup has it'}"


def missing_images(view: View) -> Restore | None:
    """Return the restore of the newest saved images, unless a present node has fetched them."""
    for row in view.restores.values():
        is_back = not (row.is_drill or row.failure or is_lost(view, row.node_id))
        if is_back and any(part.kind is PartKind.IMAGES for part in row.parts):
            return None
    rows = newest_first(view) if irreplaceable(view) else ()
    return next(filter(None, (plan_images(view, row) for row in rows)), None)


def needless_nodes(view: View) -> list[Node]:
    """Return the old nodes that have neither data to restore nor labels to pass on."""
    needed = {data.node_id for data in _stranded(view)}
    return [
        node
        for node in old_nodes(view)
        if node.id not in needed and (not node.labels or view.node_named(former_name(node)))
    ]
