"""Provide /etc/resolv.conf and /etc/timezone where a container would lack a working one."""

import contextlib
import posixpath
from pathlib import Path

from attrs import evolve

from meshswarm.agent.files.files_dir import USE_TMPFS, FilesRoot, disk_failures
from meshswarm.agent.runtimes.docker.containers.spec import bind_files
from meshswarm.agent.runtimes.docker.containers.start_permits import StartPermits
from meshswarm.agent.runtimes.docker.engine.calls import Json
from meshswarm.agent.runtimes.docker.engine.connection import Traits
from meshswarm.model.service import TaskSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.network.attachment import SPANS
from meshswarm.network.served import ENGINES_RESOLVER
from meshswarm.store.assignments import Assignment

# --- /etc/resolv.conf -----------------------------------------------------------------------------
# Let a container in `internal` networks ask the node's resolver itself, if its engine does not.
#
# The first fix of CVE-2024-29018 lets the engine's resolver pass on no query of such a container,
# not even to a server within its network (moby, issue 47822). Debian 12 has that fix, and reports
# the same version as before. The node's resolver passes on none of these queries either, so the
# container still reaches no name server outside.
#
# Queries to the engine's address are answered by an outpost of the netserver, and wait for it at
# the container's start (see `agent.network.newcomers`).

NAME, TARGET = "resolv.conf", "/etc/resolv.conf"


def is_walled(spec: TaskSpec, traits: Traits) -> bool:
    """Return whether an attached task needs the node's resolver, which its engine may not ask."""
    is_closed = all(use.internal for use in spec.networks)
    spans = any(SPANS in use.endpoint for use in spec.networks)
    return is_closed and spans and not traits.forwards_internal_names


def text_of(spec: TaskSpec, traits: Traits) -> str:
    """Return the resolv.conf for an attached task; "" if the engine's or its own file applies.

    The resolvers of other nodes are left out. musl asks all servers at once, and those would answer
    before the container has its rules.
    """
    if not is_walled(spec, traits):
        return ""
    targets = [*(mount.target for mount in spec.mounts), *(use.target for use in spec.files)]
    if TARGET in map(posixpath.normpath, targets):
        return ""
    # Tools such as nslookup ask only the first server. Without an outpost, each lacks some names.
    own, spans = spec.options["dns"][0], (SPANS in use.endpoint for use in spec.networks)
    servers = (own, ENGINES_RESOLVER) if all(spans) else (ENGINES_RESOLVER, own)
    lines = (
        *(("nameserver", [server]) for server in servers),
        ("search", [domain for domain in spec.options.get("dns_search", ()) if domain != "."]),
        ("options", [*spec.options["dns_opt"], "ndots:0"]),
    )
    return "".join(f"{key} {' '.join(words)}\n" for key, words in lines if words)


def add(host: Json, spec: TaskSpec, traits: Traits, directory: Path) -> None:
    """Write the file into the task's directory and mount it, if the task needs it.

    :raises RuntimeFailure: if the file cannot be written.
    """
    if not (text := text_of(spec, traits)):
        return
    temporary = directory / f"{NAME}.new"
    with disk_failures():
        directory.mkdir(exist_ok=True)
        temporary.write_text(text)
        temporary.chmod(0o444)
        file = temporary.replace(directory / NAME)
    bind_files(host, [(str(file), TARGET)], traits)


def if_missing(spec: TaskSpec, traits: Traits, directory: Path) -> tuple[str, ...]:
    """Return a warning if the task needs the file, and has not got it."""
    if not text_of(spec, traits) or (directory / NAME).exists():
        return ()
    return (f"at first it may find no services, since it cannot get a {NAME}: {USE_TMPFS}",)


def without(host: Json, task_id: str) -> Json:
    """Return a container's `HostConfig` without the file, which is removed when its task ends."""
    ours = f"/{task_id}/{NAME}"
    mounts = [mount for mount in host.get("Mounts") or () if ours not in mount.get("Source", "")]
    binds = [bind for bind in host.get("Binds") or () if ours not in bind]
    return host | {"Mounts": mounts, "Binds": binds}


# --- /etc/timezone --------------------------------------------------------------------------------
# Some hosts lack the file, such as Debian 13. Many Compose files mount it, and Compose starts them
# on any host. The file only repeats the name of the zone to which /etc/localtime links, so the node
# can write a substitute.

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
