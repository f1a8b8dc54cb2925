"""Give unnamed volumes a stable name, so that a standby can copy them.

The name follows from the service, the path and the slot, so the name alone identifies such a
volume. The slot's first task with the name gets the data of its unnamed volume.
"""

import hashlib
import posixpath
import re
from collections.abc import Iterable, Mapping

from attrs import Factory, evolve, frozen

from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.volume import Mount, MountKind

MAX_PATH = 60
"""How many characters of the path a name has at most."""

ANY_SLOT = "{{.Task.Slot  }}"
"""The spaces tell a given name from one that a user has written, such as `db_data_{{.Task.Slot}}`.
Commands must treat that one as release 0.5 does."""


@frozen(kw_only=True)
class Declared:
    """What an image says about its data."""

    paths: tuple[str, ...] = ()
    """The paths of its `VOLUME` instructions."""
    pgdata: str = ""
    """Its variable `PGDATA`."""
    versions: Mapping[str, str] = Factory(dict)
    """Its variables that name the version of a well-known database."""


def given_name(service: str, target: str, slot: int | str = ANY_SLOT) -> str:
    """Return the name for the service's unnamed volume at this path."""
    words = re.sub(r"[^a-zA-Z0-9]+", "-", target).strip("-")[:MAX_PATH]
    if f"/{words.replace('-', '/')}" != target:  # another path may have the same words
        words += f".{hashlib.sha256(target.encode()).hexdigest()[:6]}"
    return f"{service}_{words}_{slot}"


def has_given_name(service: str, mount: Mount) -> bool:
    """Return whether a deploy has named this volume of the service."""
    is_likely = mount.source is not None and mount.source.endswith("}}")
    return is_likely and mount.source == given_name(service, mount.target)


def unnamed(spec: TaskSpec, declared: Iterable[str]) -> list[Mount]:
    """Return the unnamed volumes of the service, then those of its image.

    A volume of the image is left out if something else is mounted at its path.
    """
    mounts, in_memory = spec.mounts, spec.options.get("tmpfs") or ()
    taken = {mount.target for mount in mounts}
    taken |= {posixpath.normpath(mount.partition(":")[0]) for mount in in_memory}
    paths = (posixpath.normpath(path) for path in declared)
    own = [mount for mount in mounts if mount.kind is MountKind.VOLUME and not mount.source]
    return own + [Mount(kind=MountKind.VOLUME, target=path) for path in paths if path not in taken]


def with_given_names(spec: ServiceSpec, targets: Iterable[str]) -> ServiceSpec:
    """Return the spec with a named volume at each of these paths at which it has no other data."""
    paths = set(targets)
    new = [mount for mount in unnamed(spec.task, paths) if mount.target in paths]
    if not new:
        return spec
    others = [mount for mount in spec.task.mounts if mount not in new]
    given = [evolve(mount, source=given_name(spec.name, mount.target)) for mount in new]
    given += (mount for mount in others if has_given_name(spec.name, mount))
    # A fixed order keeps the spec the same, whichever of the names a deploy finds first.
    mounts = (*(x for x in others if x not in given), *sorted(given, key=lambda x: x.target))
    return evolve(spec, task=evolve(spec.task, mounts=mounts))


def with_kept_names(spec: ServiceSpec, present: ServiceSpec) -> ServiceSpec:
    """Return the new spec with the volumes that a deploy has named for the present one.

    A stream copies only one volume, so a streamed service that has a named one gets no others.
    """
    has_volume = any(x.kind is MountKind.VOLUME and x.source for x in spec.task.mounts)
    if spec.standby and spec.standby.streams and has_volume:
        return spec
    kept = (mount.target for mount in present.task.mounts if has_given_name(present.name, mount))
    return with_given_names(spec, kept)
