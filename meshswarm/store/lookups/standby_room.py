"""Find out whether a node has enough unreserved CPUs and memory for the tasks of a volume set.

A standby reserves nothing, so other tasks may fill its node. An answer here can hold up a takeover,
so in doubt a node has room: only what surely moves counts, against what surely stays.
"""

from collections.abc import Collection, Iterator
from functools import reduce

from meshswarm.formats.wording import listed, size
from meshswarm.ids import NodeId
from meshswarm.model.resources import Resources
from meshswarm.model.service import Service
from meshswarm.model.standby import VolumeSet
from meshswarm.store.lookups.standby import members_of
from meshswarm.store.lookups.volume_transfers import tasks_beside
from meshswarm.store.view import View

NOTHING = Resources()


def needs_room(view: View, row: VolumeSet) -> bool:
    """Return whether any service that moves with the set reserves something."""
    return any(spec.task.reservations != NOTHING for spec in members_of(view, row))


def lack_of_room(view: View, row: VolumeSet, node_id: NodeId) -> str:
    """Return what the node lacks for the set's tasks, as a clause; "" if they fit."""
    if not needs_room(view, row):
        return ""
    moving = moving_with(view, row)
    needs = reduce(Resources.plus, (one.spec.task.reservations for one in moving), NOTHING)
    priority = max((one.spec.priority for one in moving), default=0)
    total = reduce(Resources.plus, _reserved(view, node_id, priority), needs)
    node = view.nodes[node_id]
    if needs.nano_cpus and total.nano_cpus > node.description.resources.nano_cpus:
        return f"{node.name} has fewer than {needs.nano_cpus / 1e9:g} CPUs unreserved"
    if needs.memory_bytes and total.memory_bytes > node.description.resources.memory_bytes:
        amount = size(needs.memory_bytes).replace(".0 ", " ")
        return f"{node.name} has less than {amount} of memory unreserved"
    return ""


def lack_on_all(view: View, row: VolumeSet, node_ids: Collection[NodeId]) -> str:
    """Return what each of these nodes lacks for the set's tasks; "" if they fit on any."""
    lacks = sorted(lack_of_room(view, row, one) for one in node_ids)
    return listed(lacks) if lacks and all(lacks) else ""


def moving_with(view: View, row: VolumeSet) -> list[Service]:
    """Return the service of each slot that starts on the next owner, with its current revision."""
    tasks = tasks_beside(view, row.owner, row.volumes, with_anchors=True)
    slots = sorted({(task.service_id, task.slot) for task in tasks if task.is_live})
    services = (view.services.get(service_id) for service_id, _ in slots)
    return [one for one in services if one is not None and not one.spec.mode.is_job]


def _reserved(view: View, node_id: NodeId, priority: int) -> Iterator[Resources]:
    """Yield the reservations of the node's tasks that would not make way for this priority."""
    for task in view.tasks_on(node_id):
        service = view.services.get(task.service_id)
        if task.is_live and service is not None and service.spec.priority >= priority:
            yield view.spec_of(task).task.reservations
