"""Judge a change by its effect: which data it leaves or deletes, what stops, and what hosts need.

A change by hand warns of data that is left. Nobody watches a push, so a commit is refused. Pure.
"""

from collections.abc import Iterator, Sequence

from attrs import evolve, frozen

from meshswarm.actions.checks.ties import groups_with
from meshswarm.actions.checks.volume_warnings import data_left_behind
from meshswarm.control.ties.groups import data_of, specs_in
from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.formats.placeholders import partly_filled
from meshswarm.formats.wording import listed
from meshswarm.model.host_data import data_paths, path_of
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.volume import MountKind
from meshswarm.store.handlers.files import is_as_asked
from meshswarm.store.lookups.volumes import name_for, places_of
from meshswarm.store.view import Table, View

TABLES = (Table.SERVICES, Table.JOBS, Table.RUNS, Table.HELD_VOLUMES, Table.NODES)

Place = tuple[str, str]
"""The name of a volume or a path of the host, and a folder within the volume."""


@frozen(kw_only=True)
class Effect:
    """The difference between the cluster's services and jobs before a change and after it."""

    left: list[str]
    """A sentence for each service that would start without data that stays on a host."""
    deleted: list[str]
    """The same for data that goes with its task."""
    removed: list[str]
    """The services and jobs that stop for good."""
    started: list[ServiceSpec]
    """The specs that get new tasks. Their hosts need their images before old tasks stop."""


def effect_of(view: View, specs: Sequence[ServiceSpec], stack: str | None = None) -> Effect:
    """Return the effect of these specs. With `stack`, they replace all its services and jobs."""
    names = {spec.name for spec in specs}
    old = {x.name: x for x in specs_in(view) if x.name in names or (stack and x.stack == stack)}
    removed = sorted(old.keys() - names)
    started = [one for one in specs if not _is_off(one) and _is_new(one, old.get(one.name))]
    left = [text for spec in specs for text in data_left_behind(view, spec)]
    left = left or list(_exchanged(view, list(old.values()), specs))
    left += (
        text for spec in specs if spec.name in old for text in _dropped(view, old[spec.name], spec)
    )
    return Effect(
        left=left,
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
    """Yield a sentence for each slot whose unnamed volumes do not reach a next task."""
    rows = [row for _, row in sorted(view.held_volumes.items()) if row.unnamed_of in view.services]
    if slots := [row.key for row in rows if row.service in removed]:
        yield f"this deletes the unnamed volumes of {listed(slots, most=5)}"
    rows = [row for row in rows if any(spec.name == row.service for spec in started)]
    for group in groups_with(view, started, removed) if rows else ():
        homes = data_of(view, group)
        named = {on for on, names in homes.items() if names[0] not in view.held_volumes}
        for row in (one for one in rows if one.service in group.names):
            if {*(named or homes)} - {row.node_id}:
                yield (
                    f"{row.key} runs apart from the services that it is tied to; if its next task "
                    "joins them, its unnamed volumes are deleted; only named volumes can be moved"
                )


def _is_off(spec: ServiceSpec) -> bool:
    return spec.replicas == 0 and spec.autoscale is None and not spec.mode.is_global


def _is_new(spec: ServiceSpec, old: ServiceSpec | None) -> bool:
    return old is None or _is_off(old) or not is_as_asked(spec.task, old.task)


def _dropped(view: View, old: ServiceSpec, new: ServiceSpec) -> Iterator[str]:
    """Yield a sentence for each place with data in whose stead the service mounts nothing."""
    kept = {one.target for one in new.task.mounts if one.kind is not MountKind.TMPFS}
    for mount in (one for one in old.task.mounts if one.target not in kept):
        alone = evolve(old, task=evolve(old.task, mounts=(mount,)))
        if places := _with_data(view, set(_written(alone))):
            yield f"{new.name} no longer has the data in {_named(places)} at {mount.target}"


def _exchanged(view: View, old: Sequence[ServiceSpec], new: Sequence[ServiceSpec]) -> Iterator[str]:
    """Yield a sentence if a place with data loses its last writer, while a new place gets one.

    This finds a volume that is renamed together with its service or its target, and the return to
    a volume with older data.
    """
    before, after = ({one for spec in specs for one in _written(spec)} for specs in (old, new))
    left, taken = _with_data(view, before) - _with_data(view, after), after - before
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
    return listed(sorted("/".join(filter(None, one)) for one in places), most=5)
