"""Judge a change by its effect: which data it leaves or deletes, what stops, and what hosts need.

Leaving data behind causes a warning. A git commit is refused instead, since nobody watches. Pure.
"""

from collections.abc import Iterable, Iterator, Sequence

from attrs import evolve, frozen

from meshswarm.actions.checks.colocation import groups_with
from meshswarm.actions.checks.network_warnings import in_words
from meshswarm.actions.events import Tell, warning
from meshswarm.actions.standby.renewals import unnamed_left
from meshswarm.control.colocation.groups import data_of, specs_in
from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.errors import Conflict
from meshswarm.formats.placeholders import partly_filled
from meshswarm.formats.wording import listed
from meshswarm.model.given_names import given_names_of, has_given_name, split_generation
from meshswarm.model.host_data import data_paths, is_path, is_shared, path_of
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.volume import FILES_VOLUME, LostNode, Mount, MountKind
from meshswarm.store.guards.volume_changes import nodes_with
from meshswarm.store.handlers.files import is_as_asked
from meshswarm.store.lookups.disks import can_mean
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.lookups.volumes import awaits_carrying, name_for, places_of
from meshswarm.store.view import Table, View

TABLES = (Table.SERVICES, Table.JOBS, Table.RUNS, Table.HELD_VOLUMES, Table.NODES)

Place = tuple[str, str]
"""The name of a volume or a path of the host, and a folder within the volume."""


@frozen(kw_only=True)
class Effect:
    """The difference between the cluster's services and jobs before a change and after it."""

    left: list[str]
    """A sentence for each service that would start without data that stays on a host."""
    renewed: list[str]
    """A sentence for each present service whose unnamed volumes a user exchanges."""
    deleted: list[str]
    """Sentences about the unnamed volumes that would be deleted with their tasks."""
    removed: list[str]
    """The services and jobs that stop for good."""
    started: list[ServiceSpec]
    """The specs that get new tasks. Their hosts need their images before old tasks stop."""


def effect_of(view: View, specs: Sequence[ServiceSpec], stack: str | None = None) -> Effect:
    """Return the effect of these specs. With `stack`, they replace all its services and jobs."""
    names = {spec.name for spec in specs}
    old = {x.name: x for x in specs_in(view) if x.name in names or (stack and x.stack == stack)}
    removed = sorted(old.keys() - names)
    started = [
        spec for spec in specs if not _is_off(spec) and _gets_tasks(spec, old.get(spec.name))
    ]
    left = [text for spec in specs for text in data_left_behind(view, spec)]
    left += (x for spec in specs if spec.name in old for x in _dropped(view, old[spec.name], spec))
    left += (text for spec in started if spec.name not in old for text in unnamed_left(view, spec))
    return Effect(
        left=left or list(_exchanged(view, list(old.values()), specs)),
        renewed=[text for x in started if x.name in old for text in unnamed_left(view, x)],
        deleted=list(unnamed_deleted(view, started, removed)),
        removed=removed,
        started=started,
    )


def data_left(view: View, stack: StackSpec) -> list[str]:
    """Return `Effect.left` of a stack, which must come from `with_kept_folders`."""
    return effect_of(view, specs_of(stack), stack.name).left


def unnamed_deleted(
    view: View, started: Sequence[ServiceSpec], removed: Sequence[str] = ()
) -> Iterator[str]:
    """Yield a sentence about the slots whose unnamed volumes the change may delete."""
    rows = [row for _, row in sorted(view.held_volumes.items()) if row.unnamed_of in view.services]
    specs = {spec.name: spec for spec in started}
    rows = [
        x
        for x in rows
        if x.service in specs and not awaits_carrying(view, specs[x.service], x.slot)
    ]
    for group in groups_with(view, started, removed) if rows else ():
        homes = data_of(view, group)
        named = {on for on, names in homes.items() if names[0] not in view.held_volumes}
        for row in (row for row in rows if row.service in group.names):
            if {*(named or homes)} - {row.node_id}:
                yield (
                    f"{row.key} runs apart from its co-located services; if its next task "
                    "joins them, its unnamed volumes are deleted; only named volumes can be moved"
                )


def _is_off(spec: ServiceSpec) -> bool:
    return spec.replicas == 0 and spec.autoscale is None and not spec.mode.is_global


def _gets_tasks(spec: ServiceSpec, old: ServiceSpec | None) -> bool:
    return old is None or _is_off(old) or not is_as_asked(spec.task, old.task)


def _dropped(view: View, old: ServiceSpec, new: ServiceSpec) -> Iterator[str]:
    """Yield a sentence for each mount with data that the new spec drops without a replacement."""
    kept = {mount.target for mount in new.task.mounts if mount.kind is not MountKind.TMPFS}
    for mount in (mount for mount in old.task.mounts if mount.target not in kept):
        alone = evolve(old, task=evolve(old.task, mounts=(mount,)))
        if places := _with_data(view, set(_written(alone))):
            yield f"{new.name} no longer has the data in {_named(places)} at {mount.target}"


def _exchanged(view: View, old: Sequence[ServiceSpec], new: Sequence[ServiceSpec]) -> Iterator[str]:
    """Yield a sentence if a place with data loses its last writer, while a new place gets one.

    This finds a volume that is renamed together with its service or its target, and the return to
    a volume with older data.
    """
    before, after = ({place for spec in specs for place in _written(spec)} for specs in (old, new))
    left, taken = _with_data(view, before) - _with_data(view, after), after - before
    given = ({x for spec in specs for x in given_names_of(spec).values()} for specs in (old, new))
    had, gets = ({split_generation(name)[0]: name for name in names} for names in given)
    taken -= {(gets[first], "") for first in had.keys() & gets.keys()}  # those are only renewed
    if left and taken:
        yield f"the stack leaves the data in {_named(left)} behind, and uses {_named(taken)}"


def _written(spec: ServiceSpec) -> Iterator[Place]:
    own = {*volumes_of(spec.task), *data_paths(spec)}
    for mount in spec.task.mounts:
        if (name := path_of(mount) or mount.source or "") in own and not mount.read_only:
            yield partly_filled(name, {".Service.Name": spec.name}), mount.subpath


def _with_data(view: View, places: set[Place]) -> set[Place]:
    """Return the places that tasks have used, each by the name that it has for its slot."""
    return {
        (used, part)
        for row in view.held_volumes.values()
        for name, part in places
        if (used := name_for(name, row.service, row.slot)) in places_of(row)
    }


def _named(places: set[Place]) -> str:
    return listed(sorted("/".join(filter(None, place)) for place in places), most=5)


def data_left_behind(view: View, spec: ServiceSpec) -> Iterator[str]:
    """Yield a sentence for each new volume or path that takes the place of one with data."""
    present = view.service_named(spec.name)
    if present is None:
        return
    own = {*volumes_of(present.spec.task), *data_paths(present.spec)}
    before = {
        mount.target: _name_of(mount)
        for mount in present.spec.task.mounts
        if _name_of(mount) in own
    }
    for mount in spec.task.mounts:
        old, new = before.get(mount.target), _name_of(mount)
        if old is None or old == new or not _is_new(view, mount, spec):
            continue
        if has_given_name(spec.name, mount) and has_given_name(
            spec.name, evolve(mount, source=old)
        ):
            continue
        if nodes := nodes_with(view, old, spec.name):
            kind = "path" if is_path(new) else "volume"
            first = name_for(new, spec.name, "1") if spec.replicas == 1 else new
            name = f"the new {kind} {first}" if new else "a new unnamed volume"
            yield (
                f"{spec.name} gets {name} at {mount.target}, without the data in {old}, which "
                f"stays on {in_words(nodes)}"
            )


def _name_of(mount: Mount) -> str:
    return path_of(mount) or mount.source or ""


def _is_new(view: View, mount: Mount, spec: ServiceSpec) -> bool:
    """Return whether the mount keeps data on a host, and no task has used it yet."""
    is_volume = mount.kind is MountKind.VOLUME and not mount.external and not is_shared(mount)
    if not is_volume and path_of(mount) not in data_paths(spec):
        return False
    rows = view.held_volumes.values()
    return all(name_for(_name_of(mount), spec.name, row.slot) not in places_of(row) for row in rows)


# --- volumes whose data is gone when a rollback starts their service ------------------------------

EMPTY_VOLUME_TABLES = (Table.SERVICES, Table.HELD_VOLUMES, Table.VOLUME_SETS)


def empty_volumes(view: View, specs: Iterable[ServiceSpec]) -> str:
    """Return the sentence that says which of these services would start empty; "" if none would.

    A volume that a present service is about to create does not count.
    """
    known = {name for held in view.held_volumes.values() for name in places_of(held)}
    known |= {name for service in view.services.values() for name in _volumes(service.spec)}
    known.update(groups_by_volume(view))
    clauses = []
    for spec in (spec for spec in specs if spec.on_lost_node is not LostNode.EMPTY):
        new = set(_volumes(spec)) - known
        if gone := sorted(name for name in new if not any(can_mean(name, x) for x in known)):
            clauses.append(f"{spec.name} would start with an empty {listed(gone, most=5)}")
    return f"the earlier data is gone, so {'; '.join(clauses)}" if clauses else ""


def _volumes(spec: ServiceSpec) -> Iterator[str]:
    """Yield the names of the cluster's volumes in which the service's tasks keep data."""
    own = volumes_of(spec.task)
    slots = ["{{.Task.Slot}}"] if spec.mode.is_global else range(1, spec.replicas + 1)
    for mount in spec.task.mounts:
        source = mount.source or ""
        has_data = "device" not in mount.driver_options and not source.startswith(FILES_VOLUME)
        if has_data and own.get(source):
            yield from (name_for(source, spec.name, str(slot)) for slot in slots)


def check_consent(danger: str, command: str, tell: Tell, *, is_allowed: bool) -> None:
    """Warn of the empty volumes that `danger` names, or raise `Conflict` without consent."""
    if danger and not is_allowed:
        hint = (
            "nothing was changed; restore the data first (`meshswarm backup ls`), or accept that: "
            f"{command} --yes"
        )
        raise Conflict(danger, hint=hint)
    if danger:
        tell(warning(danger))
