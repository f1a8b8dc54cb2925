"""Choose which unnamed volumes a deploy names: those of the services that have a standby."""

import posixpath
from collections.abc import Iterator

from meshswarm.actions.events import Tell, warning
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.model.databases import POSTGRES_HOME
from meshswarm.model.given_names import Declared, given_name, unnamed, with_given_names
from meshswarm.model.host_data import is_within
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.standby import StandbyPolicy
from meshswarm.model.volume import MountKind
from meshswarm.store.lookups.volumes import places_of, unnamed_home
from meshswarm.store.view import View


def can_get_names(spec: ServiceSpec) -> bool:
    """Return whether the service can have unnamed volumes that outlast a task."""
    is_lasting = not (spec.mode.is_job or spec.mode.is_global)
    return is_lasting and spec.task.runtime is RuntimeKind.DOCKER


def named(
    view: View, spec: ServiceSpec, image: Declared, standby: StandbyPolicy | None, tell: Tell
) -> ServiceSpec:
    """Return the spec with names for the unnamed volumes that this standby is to copy.

    While `standby` is yet to be chosen, PostgreSQL's unused volume gets no name: as a second
    volume, it would rule a stream out.
    """
    if not can_get_names(spec):
        return spec
    paths = [mount.target for mount in unnamed(spec.task, image.paths) if not mount.read_only]
    if data := posixpath.normpath(spec.task.environment.get("PGDATA") or image.pgdata).strip("."):
        volumes = (mount.target for mount in spec.task.mounts if mount.kind is MountKind.VOLUME)
        used = max((source for source in (*paths, *volumes) if is_within(data, source)), default="")
        if standby is None:
            paths = [path for path in paths if path == used or not is_within(path, POSTGRES_HOME)]
        elif standby.streams:  # beside a named volume, a check refuses the mistaken mount
            paths = [path for path in paths if path == used and not volumes_in(spec, 1)]
    elif standby and standby.streams:
        paths = []
    for path, name in dict(_outdated(view, spec, paths)).items():
        said = f"the unnamed volume of {spec.name} at {path} gets no standby, since {name} has"
        removal = f"`meshswarm volume rm {name} --force`"  # a kept revision may mount it
        way = f"`down` and `up` return to that data, and {removal} deletes it"
        tell(warning(f"{said} older data; {way}"))
        paths.remove(path)
    return with_given_names(spec, paths)


def with_former_names(view: View, spec: ServiceSpec, image: Declared) -> ServiceSpec:
    """Return the spec with the volumes that had a given name before `down`, standby or not."""
    left, targets = left_by_down(view, spec), (x.target for x in unnamed(spec.task, image.paths))
    return with_given_names(spec, (x for x in targets if given_name(spec.name, x, 1) in left))


def left_by_down(view: View, spec: ServiceSpec) -> list[str]:
    """Return the removed service's volumes that seem to have given names, and are not mounted."""
    rows = (held for held in view.held_volumes.values() if held.service == spec.name)
    return [
        name
        for held in (() if view.service_named(spec.name) else rows)
        for name in sorted(places_of(held).keys() - {*volumes_in(spec, 1)})
        if name.startswith(f"{spec.name}_") and name.endswith(f"_{held.slot}")
    ]


def _outdated(view: View, spec: ServiceSpec, paths: list[str]) -> Iterator[tuple[str, str]]:
    """Yield each path whose name an earlier stack has used, while the slot has unnamed data."""
    present = view.service_named(spec.name)
    mounted = (
        {mount.target for mount in present.spec.task.mounts if mount.source} if present else ()
    )
    for held in (row for row in view.held_volumes.values() if row.service == spec.name):
        for path in paths if unnamed_home(view, held) else ():
            if path not in mounted and (
                name := given_name(spec.name, path, held.slot)
            ) in places_of(held):
                yield path, name
