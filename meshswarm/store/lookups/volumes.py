"""Find the row that remembers the volumes of a task's slot, and read it."""

import re
from collections.abc import Mapping, Sequence

from attrs import evolve

from meshswarm.errors import Invalid, NotFound
from meshswarm.formats.placeholders import differs_by_task, partly_filled
from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.databases import database_of, volumes_with_data
from meshswarm.model.given_names import for_slot, given_names_of
from meshswarm.model.host_data import common_volumes, fenced, is_path, is_shared, path_of
from meshswarm.model.network import TRIAL_NETWORK
from meshswarm.model.node import NodeState
from meshswarm.model.service import Service, ServiceSpec, TaskSpec
from meshswarm.model.task import Task
from meshswarm.model.volume import OF_COMPOSE, HeldVolumes, LostNode
from meshswarm.store.lookups.volume_groups import groups_by_volume, volume_group_of
from meshswarm.store.view import View

RESTORED = "restored"
"""The slot of a row that leads the next user of a restored volume to its node."""


def owner_of(view: View, service: Service) -> str:
    """Return the name under which the volumes of a service's slots are remembered.

    All runs of a job share the job's name.
    """
    run = view.runs.get(service.id)
    job = view.jobs.get(run.job_id) if run is not None and run.job_id is not None else None
    return service.spec.name if job is None else job.spec.name


def slot_of(task: Task) -> str:
    """Return the slot's name in the table of held volumes."""
    return str(task.slot) if task.slot else task.node_id or ""


def kept_for(view: View, task: Task) -> tuple[str, ...]:
    """Return the volumes and paths with data that the task expects on its node.

    An earlier task of the slot has used them there, or the first slot of a service of its stack; or
    they were restored there.
    """
    service = view.services.get(task.service_id)
    if service is None or task.node_id is None or not view.held_volumes:
        return ()
    if service.spec.on_lost_node is LostNode.EMPTY:
        return ()
    slot, others = slot_of(task), view.services_by_stack.get(service.spec.stack or "", ())
    # A volume with a `device` only points to its data, so the engine can create it again.
    mounts = view.spec_of(task).task.mounts
    holding = (
        mount for mount in mounts if not is_shared(mount) and "device" not in mount.driver_options
    )
    names = {
        name_for(path_of(mount) or mount.source or "", task.service_name, slot) for mount in holding
    }
    keys = {
        f"{owner_of(view, service)}.{slot}",
        *(f"{view.services[service_id].spec.name}.1" for service_id in others if names),
        *(f"{name}.{RESTORED}" for name in names),
    }
    rows = (view.held_volumes[key] for key in keys if key in view.held_volumes)
    return tuple(sorted(names & {name for row in rows for name in names_on(row, task.node_id)}))


def running_spec(view: View, task: Task) -> TaskSpec:
    """Return the spec by which the task runs: its revision's, with the `stop_after` it may need."""
    spec = view.spec_of(task).task
    if spec.mounts and (row := volume_group_of(view, task)) is not None:
        lease_s = row.lease_s
        return evolve(spec, stop_after_s=min(lease_s, spec.stop_after_s or lease_s))
    service = view.services.get(task.service_id) if spec.mounts else None
    return spec if service is None else fenced(service.spec, spec)


def name_for(source: str, service: str, slot: str) -> str:
    """Return the volume's name for this slot. Placeholders for the node or task are not filled
    in."""
    if "{{" not in source:
        return source
    return partly_filled(source, {".Service.Name": service, ".Task.Slot": slot})


def places_of(held: HeldVolumes) -> dict[str, NodeId]:
    """Return the node that has each named volume of the slot."""
    here = {} if held.node_id is None else dict.fromkeys(held.names, held.node_id)
    return {**held.elsewhere, **here}


_recent: tuple[object, Mapping[str, Sequence[HeldVolumes]]] = (None, {})
"""The last table that was indexed, with its index. Placing a task asks for its volumes' rows."""


def rows_with(view: View, name: str) -> Sequence[HeldVolumes]:
    """Return the slots that have used the volume or path, on any node."""
    global _recent
    if _recent[0] is not view.held_volumes:
        found: dict[str, list[HeldVolumes]] = {}
        for row in view.held_volumes.values():
            for place in places_of(row):
                found.setdefault(place, []).append(row)
        _recent = view.held_volumes, found
    return _recent[1].get(name, ())


def parts_of(view: View, name: str, *, with_apart: bool = False) -> dict[NodeId, list[HeldVolumes]]:
    """Return the slots that are meant to see the same files in the volume, by their data's node.

    Several nodes mean that the volume is split. The node of the lowest slot comes first.
    `with_apart` adds the services with `together: false`, which may have a part on each node.
    """
    found: dict[NodeId, list[HeldVolumes]] = {}
    for row in sorted(rows_with(view, name), key=slot_order):
        spec = _spec_of(view, row)
        if spec is None or name not in common_volumes(
            evolve(spec, labels={}) if with_apart else spec
        ):
            continue
        node_id = places_of(row)[name]
        if spec.on_lost_node is LostNode.WAIT or _runs_on(view, row, node_id):
            found.setdefault(node_id, []).append(row)
    return found


def nodes_with_parts(view: View, name: str) -> list[NodeId]:
    """Return the nodes whose files of the volume a merge would join, also after `down`."""
    rows = (row for row in sorted(rows_with(view, name), key=slot_order) if row.slot.isdecimal())
    removed = (row for row in rows if _spec_of(view, row) is None)
    former = dict.fromkeys(places_of(row)[name] for row in removed)
    return list(parts_of(view, name, with_apart=True) or former)


def is_split(view: View, name: str) -> bool:
    """Return whether the users of the volume have its files on several nodes."""
    return len(nodes_with_parts(view, name)) > 1


def _spec_of(view: View, held: HeldVolumes) -> ServiceSpec | None:
    service, job = view.service_named(held.service), view.job_named(held.service)
    return job.spec.service if job else service.spec if service else None


def _runs_on(view: View, held: HeldVolumes, node_id: NodeId) -> bool:
    live = (task for task in view.tasks_on(node_id) if task.is_live)
    return any((task.service_name, slot_of(task)) == (held.service, held.slot) for task in live)


def database_volumes(spec: ServiceSpec) -> list[str]:
    """Return the volumes with a known database's files, unless each replica has its own."""
    sources = volumes_with_data(spec.task)
    return sorted({name_for(x, spec.name, "1") for x in sources if not differs_by_task(x)})


def slot_order(held: HeldVolumes) -> tuple[int, str, str]:
    """Return a key that sorts rows by the numbers of their slots, and then by their services."""
    return len(held.slot), held.slot, held.service


def unnamed_home(view: View, held: HeldVolumes) -> NodeId | None:
    """Return the node that has the slot's unnamed volumes; None if the slot has none."""
    is_present = held.unnamed_of == OF_COMPOSE or held.unnamed_of in view.services
    return held.node_id if is_present else None


def unnamed_of_removed(view: View, held: HeldVolumes) -> list[tuple[NodeId, ServiceId]]:
    """Return the removed services whose unnamed volumes nodes retain for the slot, oldest first.

    The runs of a job and the trials of restores take their volumes with them.
    """
    found = [*held.unnamed_removed, *held.unnamed_left.items()]
    if held.node_id and held.unnamed_of not in (None, OF_COMPOSE):
        found.append((held.node_id, ServiceId(held.unnamed_of)))
    is_trial = re.search(f"-{TRIAL_NETWORK.pattern}$", held.service)
    if not found or held.service in view.job_ids or is_trial:
        return []
    removed = (pair for pair in found if pair[0] in view.nodes and pair[1] not in view.services)
    return list(dict.fromkeys(removed))


def awaits_carrying(view: View, spec: ServiceSpec, slot: int | str) -> bool:
    """Return whether the slot's unnamed volumes have got names, with which no task has run yet.

    That task must run on their node, and carries their data over.
    """
    held = view.held_volumes.get(f"{spec.name}.{slot}")
    if held is None or unnamed_home(view, held) is None:
        return False
    return any(for_slot(x, slot) not in places_of(held) for x in given_names_of(spec).values())


def retains_unnamed(view: View, held: HeldVolumes) -> bool:
    """Return whether a node keeps the slot's unnamed volumes after the slot has left.

    It does for a database, and for a service that a takeover may take along.
    """
    if not groups_by_volume(view).keys().isdisjoint(places_of(held)):
        return True
    if (service := view.service_named(held.service)) is None:
        return False
    if database_of(service.spec.task):
        return service.spec.on_lost_node is not LostNode.EMPTY
    own, members = service.spec, view.services_by_stack.get(service.spec.stack or "", ())
    askers = (
        view.services[service_id].spec
        for service_id in members
        if view.services[service_id].spec.standby
    )
    return any(_follows(own, spec) or _follows(spec, own) for spec in askers)


def _follows(spec: ServiceSpec, other: ServiceSpec) -> bool:
    near = (
        affinity
        for affinity in spec.task.placement.affinities
        if affinity.is_required and not affinity.is_apart
    )
    return other.name in (spec.task.main_service, *(affinity.service for affinity in near))


def refuse_slot(view: View, name: str) -> None:
    """Raise `NotFound` if the name is that of a slot, which `volume ls` shows first."""
    if (held := view.held_volumes.get(name)) and (volumes := sorted(places_of(held))):
        raise NotFound(
            f"{name} is a slot, not a volume", hint=f"name one of its volumes: {', '.join(volumes)}"
        )


def refuse_path(name: str) -> None:
    """Raise `Invalid` if the name is a path of a host, which `volume ls` shows among volumes."""
    if is_path(name):
        raise Invalid(
            f"{name} is a path of a host, which meshswarm neither copies nor removes",
            hint="`meshswarm volume forget` releases its slots; see `meshswarm help volumes`",
        )


def names_on(held: HeldVolumes, node_id: NodeId) -> frozenset[str]:
    """Return the slot's named volumes on the node, also those that it no longer uses."""
    return frozenset(name for name, place in places_of(held).items() if place == node_id)


def second_writers(view: View) -> list[tuple[str, str]]:
    """Return the name of each service for which Compose writes data too, with a warning."""
    nodes = [node for node in view.nodes.values() if node.state is not NodeState.DOWN]
    on_same_data = [
        (
            service,
            f"Docker Compose runs {service} a second time on the same data, which can destroy a "
            f"database: run `docker rm -f {container}` on {node.name}",
        )
        for node in nodes
        for container, service in node.description.second_writers.items()
        if service in view.service_ids
    ]
    doubles = [
        (
            name,
            f"Docker Compose runs {name} outside the cluster, and writes data. If only the cluster "
            "should run that service, run "
            f"{way_to_stop(container, has_standby=bool(row.spec.standby))} on {node.name}. "
            "That deletes no volume or folder",
        )
        for node in nodes
        for container, name in node.description.compose_doubles.items()
        if (row := view.service_named(name)) and (row.spec.replicas or row.spec.mode.is_global)
    ]
    return on_same_data + doubles


def way_to_stop(container: str, *, has_standby: bool) -> str:
    """Return the commands that end a container of Compose for good, and keep its data."""
    if has_standby:  # even a stopped container keeps the volume from changing its role
        return f"`docker stop {container}` and `docker rm {container}`"
    return f"`docker update --restart no {container}` and `docker stop {container}`"
