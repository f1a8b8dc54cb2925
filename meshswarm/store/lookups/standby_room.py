"""Find out whether a node has enough unreserved CPUs and memory for the tasks of a volume set.

A standby reserves nothing, so other tasks may fill its node. While the owner is well, all tasks of
the set must fit. Otherwise one service with a standby is enough, since some tasks are better than
none.
"""

from collections.abc import Collection, Iterable, Iterator
from functools import reduce

from meshswarm.formats.wording import listed, size
from meshswarm.ids import NodeId
from meshswarm.model.node import NodeState
from meshswarm.model.resources import Resources
from meshswarm.model.service import RestartCondition, Service
from meshswarm.model.standby import VolumeSet
from meshswarm.store.lookups.standby import members_of, sorted_sets
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.lookups.volume_transfers import tasks_using
from meshswarm.store.view import View

NOTHING = Resources()


def needs_room(view: View, row: VolumeSet) -> bool:
    """Return whether any service that moves with the set reserves something."""
    return any(spec.task.reservations != NOTHING for spec in members_of(view, row))


def lack_of_room(view: View, row: VolumeSet, node_id: NodeId) -> str:
    """Return what the node lacks for the set's tasks, as a clause; "" if they fit."""
    if not needs_room(view, row):
        return ""
    owner = view.nodes.get(row.owner)
    if owner is not None and owner.state is NodeState.READY and not owner.is_sick_for_sets:
        return lack_for_all(view, row, node_id)
    moving = moving_with(view, row)
    lacks = []
    for service in (one for one in moving if one.spec.standby is not None):
        beside = (one for one in moving if one.spec.task.anchor_service == service.spec.name)
        needs = _sum(one.spec.task.reservations for one in (service, *beside))
        lacks.append(_lack(view, node_id, needs, _reserved(view, row, node_id)))
    return lacks[0] if lacks and all(lacks) else ""


def lack_for_all(view: View, row: VolumeSet, node_id: NodeId) -> str:
    """Return what the node lacks for all tasks of the set, beside the sets that come before it."""
    others = (x for x in sorted_sets(view) if x.id != row.id and _arrives(view, x, node_id))
    taken = (*_reserved(view, row, node_id), *(needs_of(view, other) for other in others))
    return _lack(view, node_id, needs_of(view, row), taken)


def lack_everywhere(view: View, row: VolumeSet, node_ids: Collection[NodeId]) -> str:
    """Return what each of these nodes lacks for the set's tasks; "" if they fit on any."""
    lacks = sorted(lack_of_room(view, row, one) for one in node_ids)
    return listed(lacks) if lacks and all(lacks) else ""


def needs_of(view: View, row: VolumeSet) -> Resources:
    """Return what all tasks of the set reserve on their next node."""
    specs = [one.spec for one in moving_with(view, row)]
    is_per_slot = any("{{" in (mount.source or "") for one in specs for mount in one.task.mounts)
    slots = (one for one in specs for _ in range(1 if is_per_slot else one.replicas))
    return _sum(one.task.reservations for one in slots)


def moving_with(view: View, row: VolumeSet) -> list[Service]:
    """Return the services whose tasks start on the set's next owner."""

    def runs(service: Service) -> bool:
        spec = service.spec
        is_endless = spec.task.restart.condition is RestartCondition.ANY
        is_wanted = spec.replicas > 0 and not spec.mode.is_job and not is_stopped(spec)
        return is_wanted and (is_endless or any(one.is_live for one in view.tasks_of(service.id)))

    return [one for one in map(view.service_named, row.services) if one and runs(one)]


def _arrives(view: View, row: VolumeSet, node_id: NodeId) -> bool:
    """Return whether the set is on its way to the node, or has not started its tasks there yet."""
    if row.owner == node_id:
        return not tasks_using(view, node_id, row.volumes)
    return row.takeover is not None and row.takeover.target == node_id


def _reserved(view: View, row: VolumeSet, node_id: NodeId) -> Iterator[Resources]:
    """Yield the reservations of the node's tasks that would not make way for the set's."""
    priority = max((spec.priority for spec in members_of(view, row)), default=0)
    for task in view.tasks_on(node_id):
        service = view.services.get(task.service_id)
        if task.is_live and service is not None and service.spec.priority >= priority:
            yield view.spec_of(task).task.reservations


def _lack(view: View, node_id: NodeId, needs: Resources, taken: Iterable[Resources]) -> str:
    node, total = view.nodes[node_id], _sum((needs, *taken))
    if needs.nano_cpus and total.nano_cpus > node.description.resources.nano_cpus:
        return f"{node.name} has fewer than {needs.nano_cpus / 1e9:g} CPUs unreserved"
    if needs.memory_bytes and total.memory_bytes > node.description.resources.memory_bytes:
        amount = size(needs.memory_bytes).replace(".0 ", " ")
        return f"{node.name} has less than {amount} of memory unreserved"
    return ""


def _sum(amounts: Iterable[Resources]) -> Resources:
    return reduce(Resources.plus, amounts, NOTHING)
