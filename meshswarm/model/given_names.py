"""Give unnamed volumes a stable name, so that a standby can copy them.

The name follows from the service, the path, a generation and the slot, so the name alone identifies
such a volume. The slot's first task with the name gets the data of its unnamed volume. A renewal,
as after `down`, takes the next generation, so the old data stays under the old name.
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

RENEWAL = "meshswarm.renewal"
"""The label that `up -V` changes in a service's containers. A container gets only the unnamed
volumes that were made with the same value."""

_GENERATION = re.compile(r"(.+?)(?:\.v([1-9][0-9]{0,8}))?_([^_]+)")


@frozen(kw_only=True)
class Declared:
    """What an image says about its data."""

    paths: tuple[str, ...] = ()
    """The paths of its `VOLUME` instructions."""
    pgdata: str = ""
    """Its variable `PGDATA`."""
    versions: Mapping[str, str] = Factory(dict)
    """Its variables that name the version of a well-known database."""


def given_name(service: str, target: str, slot: int | str = ANY_SLOT, generation: int = 1) -> str:
    """Return the name for the service's unnamed volume at this path."""
    words = re.sub(r"[^a-zA-Z0-9]+", "-", target).strip("-")[:MAX_PATH]
    if f"/{words.replace('-', '/')}" != target:  # another path may have the same words
        words += f".{hashlib.sha256(target.encode()).hexdigest()[:6]}"
    return f"{service}_{words}{f'.v{generation}' if generation > 1 else ''}_{slot}"


def split_generation(name: str) -> tuple[str, int]:
    """Return the name that a given name has in its first generation, and its own generation."""
    found = _GENERATION.fullmatch(name)
    return (f"{found[1]}_{found[3]}", int(found[2] or 1)) if found else (name, 1)


def is_given_name(name: str, service: str, target: str, slot: int | str = ANY_SLOT) -> bool:
    """Return whether this is the `given_name` of some generation."""
    is_likely = name.endswith(f"_{slot}")
    return is_likely and name == given_name(service, target, slot, split_generation(name)[1])


def has_given_name(service: str, mount: Mount) -> bool:
    """Return whether a deploy has named this volume of the service."""
    return is_given_name(mount.source or "", service, mount.target)


def given_names_of(spec: ServiceSpec) -> dict[str, str]:
    """Return the names that a deploy has given the service's volumes, by their paths."""
    return {x.target: str(x.source) for x in spec.task.mounts if has_given_name(spec.name, x)}


def for_slot(name: str, slot: int | str) -> str:
    """Return the name that a volume of `given_names_of` has for this slot."""
    return f"{name.rpartition('_')[0]}_{slot}"


def renewal_of(spec: TaskSpec) -> str:
    """Return the value of `RENEWAL`; "" if the service's unnamed volumes were never renewed."""
    return spec.labels.get(RENEWAL, "")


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


def with_given_names(spec: ServiceSpec, names: Mapping[str, str]) -> ServiceSpec:
    """Return the spec with these volumes, by their paths, wherever it has no other data."""
    new = [mount for mount in unnamed(spec.task, names) if mount.target in names]
    if not new:
        return spec
    others = [mount for mount in spec.task.mounts if mount not in new]
    given = [evolve(mount, source=names[mount.target]) for mount in new]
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
    return with_given_names(spec, given_names_of(present))
