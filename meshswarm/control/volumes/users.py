"""Index the services that mount each volume by its name, for placing a service's first task."""

from collections.abc import Sequence

from meshswarm.ids import ServiceId
from meshswarm.model.service import Service
from meshswarm.model.volume import MountKind
from meshswarm.store.lookups.volumes import name_for
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import View


class VolumeUsers:
    """The services that mount each volume.

    The index is built again when the rows change.
    """

    def __init__(self) -> None:
        self._services_in: Map[ServiceId, Service] | None = None
        self._mounted: dict[str, list[ServiceId]] = {}

    def mounting(self, view: View, name: str) -> Sequence[ServiceId]:
        """Return the services whose first task mounts the volume."""
        if self._services_in is not view.services:
            self._services_in, self._mounted = view.services, {}
            for service in view.services.values():
                for mount in service.spec.task.mounts:
                    if mount.kind is MountKind.VOLUME and mount.source:
                        volume = name_for(mount.source, service.spec.name, "1")
                        self._mounted.setdefault(volume, []).append(service.id)
        return self._mounted.get(name, ())
