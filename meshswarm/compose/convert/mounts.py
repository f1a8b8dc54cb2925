"""Read mounts: short strings (`data:/var/lib/data:ro`) and long mappings.

`stack` checks their sources against the volumes of the stack.
"""

import posixpath
import re
from collections.abc import Mapping
from typing import Any

from attrs import evolve, frozen

from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.value_types import applied, different, host_path, section, text
from meshswarm.compose.diagnostics import NotRunnable, Unfit
from meshswarm.model.volume import WRITTEN_KINDS, Mount, MountKind, options_in_effect

KINDS = {kind.value: kind for kind in WRITTEN_KINDS}
PROPAGATIONS = ("rprivate", "private", "rshared", "shared", "rslave", "slave")

RECURSIONS = ("enabled", "disabled", "writable", "readonly")

_NO_EFFECT = ("rw", "cached", "delegated", "consistent")
_OPTIONS = ("ro", "rw", "z", "Z", "nocopy", *PROPAGATIONS)


def mounts(cursor: Cursor) -> tuple[tuple[Mount, Cursor], ...]:
    """Read all mounts of the list with their places. Of mounts at one target the last wins, as
    in Compose."""
    found: dict[str, tuple[Mount, Cursor]] = {}
    for item in cursor.items():
        mount = applied(_long if item.is_mapping else _short, item)
        if mount is None:
            continue
        before, other = found.get(mount.target, (mount, item))
        if before != mount:
            item.warn(f"replaces the mount at {mount.target} in line {other.line}; remove one")
        found[mount.target] = (mount, item)
    return tuple(found.values())


def is_of_project(cursor: Cursor) -> bool:
    """Return whether the mount here has a relative path of the project as its source."""
    if cursor.is_text:
        return text(cursor).startswith(".")
    source = (cursor.entries() or {}).get("source")
    return source is not None and source.is_text and text(source)[:1] not in ("/", "~")


def is_bound_path(driver: str | None, options: Mapping[str, str]) -> bool:
    """Return whether Compose reads the `device` of a named volume as a path of the host."""
    return driver == "local" and options.get("o") == "bind" and "device" in options


def driver_options(volume: Section) -> Mapping[str, str]:
    """Return the `driver_opts` of a named volume, with the path that it binds made absolute."""
    options = options_in_effect(volume.get("driver"), volume.get("driver_opts", {}))
    if not is_bound_path(volume.get("driver"), options) or options["device"].startswith("/"):
        return options
    place = (volume.at("driver_opts").entries() or {})["device"]
    device = applied(lambda cursor: host_path(cursor, options["device"] or "."), place)
    if device is None:
        return options
    place.warn(
        f"each node that runs the service must have {device}: the folder is not sent. "
        "To send it, write its relative path under `volumes` of the service"
    )
    return {**options, "device": device}


def target(text: str) -> str:
    """Return the path of a mount in the container: an absolute path with `.` and `..` resolved."""
    if not text.startswith("/"):
        raise NotRunnable(f"the target must be an absolute path, not `{text:.80}`")
    return posixpath.normpath(text)


def file_mode(cursor: Cursor) -> int:
    """Read permission bits as an unquoted octal number: 0440."""
    value = cursor.scalar()
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= 0o7777:
        kind = NotRunnable if isinstance(value, int) and value > 1 else Unfit
        raise kind(f"must be permission bits such as 0770, unquoted, not {cursor.kind}")
    return value


def propagation(text: str) -> str:
    """Return the propagation of a bind mount, such as `rslave` (mount_namespaces(7))."""
    if text not in PROPAGATIONS:
        raise NotRunnable(f"must be one of {', '.join(PROPAGATIONS)}, not `{text:.40}`")
    return text


def recursive(text: str) -> str:
    """Return whether mounts below a bind mount are visible and read-only too."""
    if text not in RECURSIONS:
        raise Unfit(f"must be one of {', '.join(RECURSIONS)}, not `{text:.40}`")
    return text


def selinux(text: str) -> str:
    """Return the SELinux relabelling: z (shared) or Z (private)."""
    if text not in ("z", "Z"):
        raise Unfit(f"must be z (shared) or Z (private), not `{text:.40}`")
    return text


def _short(cursor: Cursor) -> Mount:
    text = cursor.scalar()
    if not isinstance(text, str) or not text:
        raise Unfit(f"must be a mount such as data:/data, not {cursor.kind}")
    parts = text.split(":")
    if "" in parts or len(parts) > 3:
        raise Unfit(f"`{text:.80}` is not a mount; write [SOURCE:]TARGET[:OPTIONS]")
    if len(parts) == 1:
        return Mount(kind=MountKind.VOLUME, target=target(text))
    is_bind = parts[0][0] in "./~"
    options = _options(cursor, parts[2].split(",") if len(parts) == 3 else [], is_bind=is_bind)
    read_only = "ro" in options
    return Mount(
        kind=MountKind.BIND if is_bind else MountKind.VOLUME,
        source=host_path(cursor, parts[0]) if is_bind else parts[0],
        target=target(parts[1]),
        read_only=read_only,
        create_host_path=not is_bind or _is_made(parts[0], read_only=read_only),
        no_copy="nocopy" in options,
        selinux=next((option for option in options if option in ("z", "Z")), None),
        propagation=next((option for option in options if option in PROPAGATIONS), None),
    )


def _is_made(source: str, *, read_only: bool) -> bool:
    """Return whether a node creates an empty directory for a missing source.

    This is as in Compose, with two exceptions: paths in the project's directory, which other hosts
    do not have, and read-only mounts. There the container would silently miss its files.
    """
    return source.startswith("/") and not read_only


def _options(cursor: Cursor, written: list[str], *, is_bind: bool) -> list[str]:
    """Return the options that apply. Compose ignores the others; here they get a warning."""
    options: list[str] = []
    for option in filter(None, written):
        if option.startswith("/"):
            raise NotRunnable(f"`{option:.40}` is a third path; write [SOURCE:]TARGET[:OPTIONS]")
        if option not in _OPTIONS and option not in _NO_EFFECT:
            access = "" if "ro" in written else ", and the mount is writable"
            cursor.warn(
                f"`{option:.40}` has no effect{access}: the options are {', '.join(_OPTIONS)}"
            )
        elif is_bind and option == "nocopy":
            cursor.warn(
                "`nocopy` has no effect: it is for named volumes, not for paths of the host"
            )
        elif not is_bind and option in PROPAGATIONS:
            cursor.warn(f"`{option}` has no effect: it is for paths of the host, not for volumes")
        else:
            options.append(option)
    return options


def _long(cursor: Cursor) -> Mount | None:
    long = section(cursor)
    missing = [key for key in ("type", "target") if long is not None and key not in long.places]
    for key in missing:
        cursor.fault(f"needs a `{key}`")
    if long is None or missing or "type" not in long.values or "target" not in long.values:
        return None
    kind, where = long.get("type"), long.get("target")
    for key, only in KINDS.items():
        if key in long.places and only is not kind:
            long.at(key).warn(f"has no effect: it is for `type: {key}`, not `type: {kind.value}`")
    source = _source(long, kind)
    bind, volume, tmpfs, image = (
        long.get(key) if KINDS[key] is kind else None
        for key in ("bind", "volume", "tmpfs", "image")
    )
    return Mount(
        kind=kind,
        target=where,
        source=source,
        read_only=long.get("read_only", False),
        propagation=_of(bind, "propagation", None),
        selinux=_of(bind, "selinux", None),
        create_host_path=_of(bind, "create_host_path", True),
        no_copy=_of(volume, "nocopy", False),
        size_bytes=_of(tmpfs, "size", 0),
        mode=_of(tmpfs, "mode", None),
        subpath=_of(volume or image, "subpath", ""),
        recursive=_of(bind, "recursive", "enabled"),
        labels=_labels(volume, source),
    )


def _labels(volume: Section | None, source: str | None) -> dict[str, str]:
    """Return the labels of an unnamed volume. A named one has those of its definition."""
    labels: dict[str, str] = _of(volume, "labels", {})
    if labels and source and volume is not None:
        volume.at("labels").warn(
            f"has no effect: write them on `{source:.80}` under the file's own `volumes`"
        )
        return {}
    return labels


def _source(long: Section, kind: MountKind) -> str | None:
    source: str | None = long.get("source")
    match kind:
        case MountKind.BIND:
            if not source and ("source" in long.values or "source" not in long.places):
                long.cursor.fault("needs a `source`, the path on the host")
            return host_path(long.at("source"), source) if source else None
        case MountKind.VOLUME:
            return source or None
        case MountKind.IMAGE:
            if not source:
                long.cursor.fault("needs a `source`, the name of the image")
            return source
        case MountKind.TMPFS | MountKind.PROJECT:
            if source is not None:
                long.at("source").cannot_run("a tmpfs has no source")
            return None


def _of(options: Section | None, key: str, default: Any) -> Any:
    return default if options is None else options.get(key, default)


# --- `volumes_from` -------------------------------------------------------------------------------
# A service gets the mounts that the other one has in the file. Services with the same volume run on
# the same node, so both see the same data.

Mounted = dict[str, tuple[Mount, Cursor]]
"""The mounts of a service by their targets, with their places in the file."""

_MODES = ("", "ro", "rw")


@frozen(kw_only=True)
class Share:
    """Another service or container whose volumes are shared."""

    name: str
    place: Cursor
    is_container: bool = False
    is_read_only: bool = False


def shares(cursor: Cursor) -> tuple[Share, ...]:
    """Read a list of `SERVICE[:ro]` or `container:NAME[:ro]`."""
    different(text)(cursor)
    return tuple(one for item in cursor.items() if (one := applied(_share, item)) is not None)


def _share(cursor: Cursor) -> Share:
    written = text(cursor)
    name, _, mode = written.removeprefix("container:").partition(":")
    if not name or mode not in _MODES:
        raise NotRunnable(f"`{written:.80}` is not a service; write SERVICE or SERVICE:ro")
    is_container = written.startswith("container:")
    return Share(name=name, place=cursor, is_container=is_container, is_read_only=mode == "ro")


def with_shared(root: Section) -> Section:
    """Return the file, in which each service has the volumes that it takes from others.

    A volume without a name gets one if another service shares it.
    """
    services: dict[str, Section] = root.get("services", {})
    everyone = services | root.get("jobs", {})
    if not any(section.get("volumes_from") for section in everyone.values()):
        return root
    sharing = _Sharing(services, root.get("volumes", {}))
    found = {
        kind: {key: sharing.shared(key, section) for key, section in root.get(kind, {}).items()}
        for kind in ("services", "jobs")
        if kind in root.values
    }
    for kind in found:  # now that all shared volumes have names
        found[kind] = {key: sharing.named(key, section) for key, section in found[kind].items()}
    return evolve(root, values={**root.values, **found, "volumes": sharing.volumes})


class _Sharing:
    def __init__(self, services: Mapping[str, Section], volumes: Mapping[str, Section]) -> None:
        self._services = services
        self._containers = {
            section.get("container_name", key): key for key, section in services.items()
        }
        self._names: dict[tuple[str, str], str] = {}
        """The names of volumes without a name, by their service and target."""
        self.volumes = dict(volumes)

    def shared(self, key: str, section: Section) -> Section:
        """Return the service with its own volumes and those that it takes from others."""
        if not section.get("volumes_from"):
            return section
        mounts = self._mounts(key, section, (key,))
        return evolve(section, values={**section.values, "volumes": tuple(mounts.values())})

    def named(self, key: str, section: Section) -> Section:
        """Return the service with names for those of its volumes that others share."""
        mounts = section.get("volumes", ())
        named = tuple((self._named(key, mount), place) for mount, place in mounts)
        return evolve(section, values={**section.values, "volumes": named}) if mounts else section

    def _named(self, key: str, mount: Mount) -> Mount:
        name = self._names.get((key, mount.target))
        is_unnamed = mount.kind is MountKind.VOLUME and mount.source is None
        return evolve(mount, source=name) if name and is_unnamed else mount

    def _mounts(self, key: str, section: Section, way: tuple[str, ...]) -> Mounted:
        found: Mounted = {}
        for share in section.get("volumes_from", ()):
            name = (
                self._containers.get(share.name, share.name) if share.is_container else share.name
            )
            other = self._services.get(name)
            if other is None:
                self._refuse(share)
            elif name not in way:  # a circle is reported with the dependencies
                found |= self._taken(share, name, self._mounts(name, other, (*way, name)))
        return found | {mount.target: (mount, at) for mount, at in section.get("volumes", ())}

    def _taken(self, share: Share, name: str, mounts: Mounted) -> Mounted:
        """Return the mounts of the other service as this one has them."""
        share.place.warn(
            f"it has what `{name:.80}` has under `volumes`. To share a volume that only the image "
            "declares, write it there"
        )
        taken: Mounted = {}
        for target, (mount, place) in mounts.items():
            if mount.kind is MountKind.TMPFS:
                continue
            if mount.kind is MountKind.VOLUME and mount.source is None:
                mount = evolve(mount, source=self._name(name, target, place))
            read_only = mount.read_only or share.is_read_only
            taken[target] = (evolve(mount, read_only=read_only), place)
        return taken

    def _name(self, key: str, target: str, place: Cursor) -> str:
        """Return the name of a volume that has none in the file."""
        name = re.sub(r"[^a-zA-Z0-9_.-]+", "-", f"{key}{target}")
        self._names[key, target] = name
        self.volumes.setdefault(name, Section(cursor=place, values={}, places={}))
        return name

    def _refuse(self, share: Share) -> None:
        if share.is_container:
            share.place.cannot_run(
                f"no service here has the container `{share.name:.80}`, and nothing says on which "
                "node another one runs: name its volume under `volumes`, with `external: true`"
            )
