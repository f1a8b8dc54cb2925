"""Provide /etc/timezone to containers on a host that lacks the file, such as Debian 13.

Many Compose files mount that file, and Compose starts them on any host. The file only repeats the
name of the zone to which /etc/localtime links, so the node can write a substitute.
"""

import contextlib
from pathlib import Path

from attrs import evolve

from meshswarm.agent.files.files_dir import FilesRoot, disk_failures
from meshswarm.agent.runtimes.docker.containers.start_permits import StartPermits
from meshswarm.agent.runtimes.docker.engine.clients import Traits
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.assignments import Assignment

SOURCE = "/etc/timezone"
ETC = Path("/etc")


def is_missing(mount: Mount) -> bool:
    """Return whether this is a read-only mount of /etc/timezone, and the host has no such file.

    Compose leaves an empty directory there on such a host.
    """
    is_wanted = mount.kind is MountKind.BIND and mount.read_only and mount.source == SOURCE
    return is_wanted and not (ETC / "timezone").is_file()


def zone_name() -> str:
    """Return the host's time zone, or UTC if /etc/localtime is not a link to a zone."""
    name = ""
    with contextlib.suppress(OSError):
        name = str((ETC / "localtime").readlink()).partition("zoneinfo/")[2]
    return name.removeprefix("posix/").removeprefix("right/") or "Etc/UTC"


async def provided(
    assignment: Assignment, traits: Traits, files: FilesRoot, permits: StartPermits
) -> Assignment:
    """Return the task with the substitute in place of a missing /etc/timezone.

    An engine that cannot see this node's files gets the mount unchanged.

    :raises RuntimeFailure: if the substitute cannot be written.
    """
    spec = assignment.spec
    if not any(map(is_missing, spec.mounts)) or not await permits.is_seen(str(spec.image)):
        return assignment
    files.make()
    _write(files.time_zone, f"{zone_name()}\n")
    source, label = str(files.time_zone), "z" if traits.has_selinux else None
    mounts = (evolve(x, source=source, selinux=label) if is_missing(x) else x for x in spec.mounts)
    return evolve(assignment, spec=evolve(spec, mounts=tuple(mounts)))


def _write(file: Path, text: str) -> None:
    with disk_failures():
        if file.exists() and file.read_text() == text:
            return  # a container that is starting may be mounting this file
        temporary = file.with_suffix(".new")
        temporary.write_text(text)
        temporary.chmod(0o444)
        temporary.replace(file)
