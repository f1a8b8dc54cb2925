"""Give services the volumes of other services (`volumes_from`).

A service gets the mounts that the other one has in the file. Services with the same volume run on
the same node, so both see the same data.
"""

import re
from collections.abc import Mapping

from attrs import evolve, frozen

from meshswarm.compose.attributes.located_value import Cursor, Section
from meshswarm.compose.attributes.value_types import applied, different, text
from meshswarm.compose.diagnostics import NotRunnable
from meshswarm.model.volume import Mount, MountKind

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
