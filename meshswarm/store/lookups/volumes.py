"""Find the row that remembers the volumes of a task's slot, and read it."""

from meshswarm.errors import NotFound
from meshswarm.formats.placeholders import partly_filled
from meshswarm.ids import NodeId
from meshswarm.model.service import Service
from meshswarm.model.task import Task
from meshswarm.model.volume import HeldVolumes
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
    """Return the named volumes that an earlier task of the slot left on the task's node."""
    service = view.services.get(task.service_id)
    if service is None or not view.held_volumes:
        return ()
    held = view.held_volumes.get(f"{owner_of(view, service)}.{slot_of(task)}")
    if held is None or task.node_id is None:
        return ()
    return tuple(sorted(names_on(held, task.node_id)))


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


def refuse_slot(view: View, name: str) -> None:
    """Raise `NotFound` if the name is that of a slot, which `volume ls` shows first."""
    if (held := view.held_volumes.get(name)) and (volumes := sorted(places_of(held))):
        raise NotFound(
            f"{name} is a slot, not a volume", hint=f"name one of its volumes: {', '.join(volumes)}"
        )


def names_on(held: HeldVolumes, node_id: NodeId) -> frozenset[str]:
    """Return the slot's named volumes on the node, also those that it no longer uses."""
    return frozenset(name for name, place in places_of(held).items() if place == node_id)
