"""Find the data that a commit would leave behind for an empty or an older volume. Pure.

A deploy by hand only warns of that. But nobody watches a push, so the commit is refused.
"""

from collections.abc import Iterator, Sequence

from meshswarm.actions.checks.network_specs import specs_of
from meshswarm.actions.checks.volume_warnings import data_left_behind
from meshswarm.actions.stacks.folder_volumes import present_specs
from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.formats.placeholders import partly_filled
from meshswarm.formats.wording import listed
from meshswarm.model.host_data import data_paths, path_of
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.store.lookups.volumes import name_for, places_of
from meshswarm.store.view import Table, View

TABLES = (Table.SERVICES, Table.JOBS, Table.HELD_VOLUMES, Table.NODES)

Place = tuple[str, str]
"""The name of a volume or a path of the host, and a folder within the volume."""


def data_left(view: View, stack: StackSpec) -> list[str]:
    """Return a sentence for each such loss. The stack must come from `with_kept_folders`."""
    specs = list(specs_of(stack))
    at_same_target = [one for spec in specs for one in data_left_behind(view, spec)]
    return at_same_target or list(_exchanged(view, present_specs(view, stack.name), specs))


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
