"""Warn about volumes that begin without a service's data, and about replicas that share one.

Pure.
"""

from collections.abc import Iterable, Iterator

from meshswarm.actions.checks.network_warnings import in_words
from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.formats.placeholders import differs_by_task
from meshswarm.formats.wording import count
from meshswarm.model.host_data import data_paths, is_path, is_shared, path_of
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.guards.volume_changes import nodes_with
from meshswarm.store.lookups.volumes import name_for, places_of
from meshswarm.store.view import View


def volume_warnings(view: View, specs: Iterable[ServiceSpec]) -> list[str]:
    """Return the warnings about services that are to get these specs. `view` is the state before
    the change."""
    rows = tuple(specs)
    return [
        *(warning for spec in rows for warning in data_left_behind(view, spec)),
        *shared_volumes(rows),
    ]


def data_left_behind(view: View, spec: ServiceSpec) -> Iterator[str]:
    """Yield a sentence for each new volume or path that takes the place of one with data."""
    present = view.service_named(spec.name)
    if present is None:
        return
    own = {*volumes_of(present.spec.task), *data_paths(present.spec)}
    before = {one.target: _name_of(one) for one in present.spec.task.mounts if _name_of(one) in own}
    for mount in spec.task.mounts:
        old, new = before.get(mount.target), _name_of(mount)
        if old is None or old == new or not _is_new(view, mount, spec):
            continue
        if nodes := nodes_with(view, old, spec.name):
            kind = "path" if is_path(new) else "volume"
            name = f"the new {kind} {new}" if new else "a new unnamed volume"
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


def shared_volumes(specs: Iterable[ServiceSpec]) -> Iterator[str]:
    """Yield a sentence about the services whose replicas on one node write to the same volume."""
    found = [(spec, names) for spec in specs if (names := written_together(spec))]
    if not found:
        return
    names = [name for _, several in found for name in several]
    volumes = f"the volume{'s' if len(names) > 1 else ''} {in_words(names)}"
    if len(found) == 1:
        [(spec, _)] = found
        who = f"{spec.name} has {count(spec.replicas, 'replica')}"
    else:
        who = f"{in_words([spec.name for spec, _ in found])} have several replicas each"
    yield (
        f"{who} that write to {volumes}: each node has a volume of its own, new ones are empty, "
        "and replicas on one node write to the same one. Run one replica, or put {{.Task.Slot}} in "
        "the volume's name"
    )


def written_together(spec: ServiceSpec) -> list[str]:
    """Return the volumes to which several replicas of the service would write on one node."""
    if spec.mode.is_global or spec.replicas < 2:
        return []
    written = {one.source for one in spec.task.mounts if not one.read_only}
    return [one for one in volumes_of(spec.task) if one in written and not differs_by_task(one)]
