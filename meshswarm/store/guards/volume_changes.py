"""Refuse another driver or other options for a volume that exists on a node. Pure.

An engine cannot change a volume. The node refuses the new task too, but only after the old task has
stopped.
"""

from collections.abc import Iterable, Iterator, Sequence

from meshswarm.errors import Conflict
from meshswarm.formats.wording import listed
from meshswarm.model.host_data import is_shared
from meshswarm.model.job import JobSpec
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.task import TaskState
from meshswarm.model.volume import Mount, options_in_effect
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import name_for, owner_of, places_of
from meshswarm.store.view import View

HINT = "give the new volume another name, or remove the old one first: `meshswarm help volumes`"


def changes_held_volumes(
    view: View, services: Iterable[ServiceSpec], jobs: Iterable[JobSpec] = ()
) -> bool:
    """Return whether `refuse_changed_volumes` has anything to check. The view needs no tasks."""
    return any(_changed(view, services, jobs))


def refuse_changed_volumes(
    view: View, services: Iterable[ServiceSpec], jobs: Iterable[JobSpec] = ()
) -> None:
    """Raise `Conflict` if a volume that a node holds is to get another driver or other options.

    Options that bind the volume to no node would start the task elsewhere, without its data.
    """
    for owner, mount in _changed(view, services, jobs):
        users = _users_of(view, str(mount.source), owner)
        nodes = listed(sorted({on for ons in users.values() for on in ons}), most=3)
        if is_shared(mount):
            raise Conflict(
                f"the volume {mount.source} has data on {nodes}, and with its new driver or "
                f"options {owner} would start without that data",
                hint=HINT,
            )
        differences = (
            _differing(used, mount) for user in users for used in _used(view, user, mount)
        )
        if keys := min(differences, key=len, default=None):
            raise Conflict(
                f"the volume {mount.source} exists on {nodes}, and its options cannot change: "
                f"{owner} has other values for {listed([f'`{key}`' for key in keys])}",
                hint=HINT,
            )


def _changed(
    view: View, services: Iterable[ServiceSpec], jobs: Iterable[JobSpec]
) -> Iterator[tuple[str, Mount]]:
    """Yield the mounts that ask something new of a held volume, each with its service or job."""
    for spec in services:
        service = view.service_named(spec.name)
        yield from _changed_of(view, spec.name, service.spec.task if service else None, spec.task)
    for wanted in jobs:
        job = view.job_named(wanted.name)
        present = job.spec.service.task if job else None
        yield from _changed_of(view, wanted.name, present, wanted.service.task)


def _changed_of(
    view: View, owner: str, old: TaskSpec | None, new: TaskSpec
) -> Iterator[tuple[str, Mount]]:
    for mount in new.mounts:
        if not mount.source or not (mount.driver or mount.driver_options):
            continue  # such a mount takes the volume as it is
        before = [other for other in old.mounts if other.source == mount.source] if old else []
        is_known = any(
            is_shared(other) if is_shared(mount) else not _differing(other, mount)
            for other in before
        )
        if not is_known and _users_of(view, mount.source, owner):
            yield owner, mount


def _users_of(view: View, volume: str, owner: str) -> dict[str, Sequence[str]]:
    """Return the nodes on which the owner has used the volume, or else those of other services."""
    if nodes := nodes_with(view, volume, owner):
        return {owner: nodes}
    others = {row.service for row in view.held_volumes.values() if volume in places_of(row)}
    return {name: nodes_with(view, volume, name) for name in sorted(others)}


def _used(view: View, owner: str, mount: Mount) -> Iterator[Mount]:
    """Yield the mounts with which tasks of the service or job have run on this volume.

    The store does not keep a volume's options. The present spec is no evidence of them: the node
    may have refused it, and the user must be able to correct it.
    """
    services = (service for service in view.services.values() if owner_of(view, service) == owner)
    for task in (task for service in services for task in view.tasks_of(service.id)):
        if task.status.state is TaskState.RUNNING or task.status.started_at_ms is not None:
            mounts = view.spec_of(task).task.mounts
            yield from (
                other for other in mounts if other.source == mount.source and not other.external
            )


def _differing(old: Mount, new: Mount) -> list[str]:
    """Return the names of the options that differ. Their values may hold passwords."""
    before, after = (options_in_effect(mount.driver, mount.driver_options) for mount in (old, new))
    return sorted(key for key in {*before, *after} if before.get(key) != after.get(key))


def nodes_with(view: View, volume: str, service: str) -> Sequence[str]:
    """Return the nodes on which the service has used the volume."""
    rows = (row for row in view.held_volumes.values() if row.service == service)
    places = (places_of(row).get(name_for(volume, service, row.slot)) for row in rows)
    found = {node_id for node_id in places if node_id is not None}
    return sorted(name_of(view, node_id) for node_id in found)
