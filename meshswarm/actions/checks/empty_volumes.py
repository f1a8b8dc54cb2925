"""Find the volumes with which a rollback would start a service although their data is gone."""

from collections.abc import Iterable, Iterator

from meshswarm.actions.events import Tell, warning
from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.errors import Conflict
from meshswarm.formats.wording import listed
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import FILES_VOLUME, LostNode
from meshswarm.store.lookups.disks import can_mean
from meshswarm.store.lookups.standby import groups_by_volume
from meshswarm.store.lookups.volumes import name_for, places_of
from meshswarm.store.view import Table, View

TABLES = (Table.SERVICES, Table.HELD_VOLUMES, Table.VOLUME_SETS)


def empty_volumes(view: View, specs: Iterable[ServiceSpec]) -> str:
    """Return the sentence that says which of these services would start empty; "" if none would.

    A volume that a present service is about to create does not count.
    """
    known = {name for held in view.held_volumes.values() for name in places_of(held)}
    known |= {name for service in view.services.values() for name in _volumes(service.spec)}
    known.update(groups_by_volume(view))
    clauses = []
    for spec in (spec for spec in specs if spec.on_lost_node is not LostNode.EMPTY):
        new = set(_volumes(spec)) - known
        if gone := sorted(name for name in new if not any(can_mean(name, x) for x in known)):
            clauses.append(f"{spec.name} would start with an empty {listed(gone, most=5)}")
    return f"the earlier data is gone, so {'; '.join(clauses)}" if clauses else ""


def _volumes(spec: ServiceSpec) -> Iterator[str]:
    """Yield the names of the cluster's volumes in which the service's tasks keep data."""
    own = volumes_of(spec.task)
    slots = ["{{.Task.Slot}}"] if spec.mode.is_global else range(1, spec.replicas + 1)
    for mount in spec.task.mounts:
        source = mount.source or ""
        has_data = "device" not in mount.driver_options and not source.startswith(FILES_VOLUME)
        if has_data and own.get(source):
            yield from (name_for(source, spec.name, str(slot)) for slot in slots)


def check_consent(danger: str, command: str, tell: Tell, *, is_allowed: bool) -> None:
    """Warn of the empty volumes that `danger` names, or raise `Conflict` without consent."""
    if danger and not is_allowed:
        hint = (
            "nothing was changed; restore the data first (`meshswarm backup ls`), or accept that: "
            f"{command} --yes"
        )
        raise Conflict(danger, hint=hint)
    if danger:
        tell(warning(danger))
