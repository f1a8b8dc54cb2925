"""Keep the fields that an older client drops because it does not know them.

A client updates a service by reading its spec and posting it again. Without this, scaling with
Docker 20 would take `no-new-privileges` from a service.
"""

from collections.abc import Iterator
from copy import deepcopy

from meshswarm.api.docker.bodies import Json

SINCE = {
    "ContainerSpec.Isolation": 35,
    "ContainerSpec.Init": 38,
    "ContainerSpec.Sysctls": 40,
    "ContainerSpec.Mounts.BindOptions.NonRecursive": 40,
    "Placement.MaxReplicas": 40,
    "ContainerSpec.CapabilityAdd": 41,
    "ContainerSpec.CapabilityDrop": 41,
    "ContainerSpec.Ulimits": 41,
    "Resources.Limits.Pids": 41,
    "ContainerSpec.Mounts.BindOptions.CreateMountpoint": 42,
    "ContainerSpec.Healthcheck.StartInterval": 44,
    "ContainerSpec.Mounts.BindOptions.ReadOnlyForceRecursive": 44,
    "ContainerSpec.Mounts.BindOptions.ReadOnlyNonRecursive": 44,
    "ContainerSpec.Privileges.AppArmor": 44,
    "ContainerSpec.Privileges.NoNewPrivileges": 44,
    "ContainerSpec.Privileges.Seccomp": 44,
    "ContainerSpec.Mounts.VolumeOptions.Subpath": 45,
    "ContainerSpec.OomScoreAdj": 46,
    "ContainerSpec.Mounts.ImageOptions": 48,
}
"""Fields of `TaskTemplate`, with the minor number of the first API that has them."""


def with_newer_fields(posted: Json, shown: Json, version: tuple[int, ...]) -> Json:
    """Return the posted spec with the fields of `shown` that this version of the API lacks."""
    posted = deepcopy(posted)
    for path, minor in SINCE.items():
        *parents, key = f"TaskTemplate.{path}".split(".")
        for new, old in _pairs(posted, shown, parents) if version < (1, minor) else ():
            if key in old:
                new.setdefault(key, old[key])
    return posted


def _pairs(new: Json, old: Json, path: list[str]) -> Iterator[tuple[Json, Json]]:
    """Yield the objects that both specs have at this path."""
    if not path:
        yield new, old
    elif path[0] == "Mounts":
        had = {(one.get("Source"), one.get("Target")): one for one in old.get("Mounts", ())}
        for one in new.get("Mounts", ()):
            yield from _pairs(one, had.get((one.get("Source"), one.get("Target")), {}), path[1:])
    elif path[0] in new and path[0] in old:
        yield from _pairs(new[path[0]], old[path[0]], path[1:])
