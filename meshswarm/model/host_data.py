"""Tell which mounts of a service hold data on one host, and which hold data that hosts share."""

import posixpath
import re
from collections.abc import Iterable, Mapping
from enum import Enum

from attrs import evolve, frozen

from meshswarm.formats.placeholders import differs_by_node, differs_by_task, partly_filled
from meshswarm.model.rollout import UpdateOrder
from meshswarm.model.service import Comparison, Mode, RestartCondition, ServiceSpec, TaskSpec
from meshswarm.model.volume import LostNode, Mount, MountKind

SHARED_PATHS = "meshswarm.shared-paths"
"""The label of a service that lists, with commas, the paths that are the same on all hosts."""

TOGETHER = "meshswarm.together"
"""The label whose value `false` takes a service out of its group (`control.colocation`)."""

SPECIAL_FILES = "meshswarm.special-files"
"""The label with the paths at which a deploy has found a socket, a pipe or a device."""

LOOK_METHOD = "paths.look"
"""The call with which a client asks an agent what lies at some paths of its host."""

SOLE_WRITER_STOP_AFTER_S = 20.0
"""The `stop_after` of the only task that writes to shared storage. It outlasts an election."""

_NETWORK_TYPES = frozenset(
    {"nfs", "nfs4", "cifs", "smb3", "smbfs", "ceph", "glusterfs", "9p", "lustre", "beegfs"}
    | {"ocfs2", "gfs2", "fuse.glusterfs", "fuse.sshfs", "fuse.s3fs"}
)
_MEMORY_TYPES = frozenset({"tmpfs", "ramfs"})

_HOST_FOLDERS = (
    *("/dev", "/proc", "/sys", "/lib/modules", "/usr/share/zoneinfo", "/usr/share/ca-certificates"),
    *("/etc/ssl/certs", "/tmp/.X11-unix", "/var/lib/docker/containers"),
    *(
        f"{run}/{name}"
        for run in ("/run", "/var/run")
        for name in ("dbus", "udev", "systemd", "user")
    ),
)
"""Folders that each host fills for itself."""

_HOST_PATHS = frozenset(
    {"/", "/etc", "/run", "/tmp", "/var", "/var/lib/docker", "/var/run", "/run/xtables.lock"}
    | {f"/etc/{name}" for name in ("localtime", "timezone", "hosts", "hostname", "resolv.conf")}
    | {f"/etc/{name}" for name in ("passwd", "group", "machine-id", "os-release")}
)
"""Paths that each host has for itself. A folder below one of them can still be a service's data."""

_EMPTIED_AT_BOOT = ("/run", "/var/run", "/tmp")


class Content(Enum):
    """The kind of content at a path of a host."""

    NOTHING = "nothing"
    EMPTY = "empty"
    DATA = "data"
    SPECIAL = "special"
    """A socket, a pipe or a device."""


@frozen(kw_only=True)
class PathLook:
    """An agent's answer about one path."""

    content: Content
    identity: str = ""
    """Identifies the folder. Nodes on one host see the same folder, and report the same text."""


def is_path(name: str) -> bool:
    """Return whether a name among a slot's volumes is a path of the host."""
    return name.startswith("/")


def is_within(path: str, folder: str) -> bool:
    """Return whether the path is the folder itself, or lies below it."""
    return path == folder or path.startswith(folder.rstrip("/") + "/")


def below(folder: str, paths: Iterable[str]) -> tuple[str, ...]:
    """Return those of the paths that lie below the folder, relative to it and sorted."""
    start = folder.rstrip("/") + "/"
    return tuple(sorted(path.removeprefix(start) for path in paths if path.startswith(start)))


def literal(path: object) -> str:
    """Return the pattern with which `find` and restic match exactly this path."""
    return re.sub(r"([*?\[\\])", r"\\\1", str(path))


def is_of_host(path: str) -> bool:
    """Return whether the path is a socket, a device or a part of the host's own system."""
    is_socket = path.endswith((".sock", ".socket"))
    return (
        is_socket or path in _HOST_PATHS or any(is_within(path, folder) for folder in _HOST_FOLDERS)
    )


def outlasts_reboot(path: str) -> bool:
    """Return whether a host keeps the path when it boots."""
    return not any(is_within(path, folder) for folder in _EMPTIED_AT_BOOT)


def path_of(mount: Mount) -> str:
    """Return the host's path that the mount binds, in its shortest form; "" for other mounts."""
    if mount.kind is not MountKind.BIND or not is_path(mount.source or ""):
        return ""
    return "/" + posixpath.normpath(mount.source or "").lstrip("/")


def device_path(options: Mapping[str, str]) -> str:
    """Return the host's folder that a volume with these driver options binds; "" if none."""
    device, flags = options.get("device", ""), options.get("o", "").split(",")
    return posixpath.normpath(device) if is_path(device) and {"bind", "rbind"} & {*flags} else ""


def is_shared(mount: Mount) -> bool:
    """Return whether a volume keeps no data on its node: it is on the network, or in memory."""
    return _type_of(mount) in _MEMORY_TYPES or _is_on_network(mount)


def _is_on_network(mount: Mount) -> bool:
    if mount.driver not in (None, "", "local"):
        return True
    return _type_of(mount) in _NETWORK_TYPES or "addr=" in mount.driver_options.get("o", "")


def _type_of(mount: Mount) -> str:
    return mount.driver_options.get("type", "").lower()


def is_shared_path(service: ServiceSpec, path: str) -> bool:
    """Return whether the service says that all hosts have the same content at this path."""
    return any(is_within(path, shared) for shared in paths_in(service, SHARED_PATHS))


def paths_in(service: ServiceSpec, label: str) -> list[str]:
    """Return the absolute paths that this label of the service lists."""
    listed = (part.strip() for part in service.labels.get(label, "").split(","))
    return [posixpath.normpath(path) for path in listed if is_path(path)]


def data_paths(service: ServiceSpec, task: TaskSpec | None = None) -> tuple[str, ...]:
    """Return the paths of its host in which a task keeps data, by default the service's next task.

    A global service has none: its tasks never change their node.
    """
    if service.mode.is_global:
        return ()
    written = (path_of(mount) for mount in (task or service.task).mounts if not mount.read_only)
    own = [path for path in written if path and not is_of_host(path)]
    own = [path for path in own if path not in paths_in(service, SPECIAL_FILES)]
    return tuple(dict.fromkeys(path for path in own if not is_shared_path(service, path)))


def may_run_apart(service: ServiceSpec) -> bool:
    """Return whether the service asks for no co-location. Each node then has its own volumes."""
    return service.mode.is_global or service.labels.get(TOGETHER, "").lower() == "false"


def common_volumes(service: ServiceSpec, task: TaskSpec | None = None) -> list[str]:
    """Return the local volumes in which the service's tasks must see the same files as all others.

    A name with a placeholder for the task or the node asks for separate volumes.
    """
    mounts = (mount for mount in (task or service.task).mounts if mount.kind is MountKind.VOLUME)
    sources = [mount.source for mount in mounts if mount.source and not is_shared(mount)]
    if not sources or may_run_apart(service):
        return []
    common = (name for name in sources if not differs_by_task(name) and not differs_by_node(name))
    return sorted({partly_filled(name, {".Service.Name": service.name}) for name in common})


def most_replicas(spec: ServiceSpec) -> int:
    """Return how many replicas the service can have without a change by a user."""
    if (setting := spec.autoscale) is None:
        return spec.replicas
    scheduled = (limit or 0 for period in setting.schedule for limit in (period.min, period.max))
    return max(spec.replicas, setting.max, *scheduled)


def fenced(service: ServiceSpec, task: TaskSpec) -> TaskSpec:
    """Return the task's spec, with `stop_after` if the task is the only writer of shared storage.

    Without that, a successor could start on another node while the task still writes to the files.
    """
    if not task.mounts or task.stop_after_s is not None or not _writes_shared(service, task):
        return task
    if _may_run_twice(service, task) or _never_moves(service, task):
        return task
    return evolve(task, stop_after_s=SOLE_WRITER_STOP_AFTER_S)


def _writes_shared(service: ServiceSpec, task: TaskSpec) -> bool:
    return any(is_shared_data(service, mount) for mount in task.mounts)


def is_shared_data(service: ServiceSpec, mount: Mount) -> bool:
    """Return whether the service writes through this mount to storage that the hosts share."""
    path = path_of(mount)
    return not mount.read_only and (
        is_shared_path(service, path) if path else _is_on_network(mount)
    )


def writes_through_host(task: TaskSpec) -> bool:
    """Return whether the task can write to a network volume, or to a path that may be shared."""
    return any(
        not is_of_host(path) if (path := path_of(mount)) else _is_on_network(mount)
        for mount in task.mounts
        if not mount.read_only
    )


def is_sandboxed(task: TaskSpec) -> bool:
    """Return whether the task has a network stack of its own, which the host cannot cut off."""
    return any(name in str(task.options.get("runtime", "")) for name in ("runsc", "kata"))


def _may_run_twice(service: ServiceSpec, task: TaskSpec) -> bool:
    """Return whether the service's own settings let two of its tasks write at a time."""
    return (
        service.mode is not Mode.REPLICATED
        or most_replicas(service) > 1
        or task.lost_after_s is not None
        or service.update.order is UpdateOrder.START_FIRST
        or 0 in (service.max_unavailable, service.max_unavailable_percent)
    )


def _never_moves(service: ServiceSpec, task: TaskSpec) -> bool:
    """Return whether no successor starts on another node when the task's node is silent."""
    is_pinned = any(
        constraint.key in ("node.id", "node.hostname") and constraint.comparison is Comparison.EQUAL
        for constraint in task.constraints
    )
    has_data = data_paths(service, task) or any(
        mount.kind is MountKind.VOLUME
        and mount.source
        and not mount.external
        and not is_shared(mount)
        for mount in task.mounts
    )
    waits = bool(has_data) and service.on_lost_node is LostNode.WAIT
    return is_pinned or waits or task.restart.condition is RestartCondition.NONE
