"""Derive the claims on each node: capacity that counts as taken although no task has it yet.

A claim holds only if it fits beside the node's tasks and the claims before it, so claims never
block each other. Slots that return to their node come first, then moves and takeovers, and last the
databases that look for a new node.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from copy import copy
from functools import cached_property, partial

from attrs import evolve, frozen

from meshswarm.control.scheduling.filters import devices_for, suits
from meshswarm.control.scheduling.fit import CAPACITY, fits
from meshswarm.control.scheduling.loads import Claim, Load, Occupied, load_of, more_of, with_claims
from meshswarm.control.scheduling.priorities import lesser, preemptible, turn_of
from meshswarm.control.scheduling.units import Unit, goes_on, part_of, unit_of
from meshswarm.control.services.slots import Slot, slots_of
from meshswarm.control.standby.candidates import STALL_MS, next_primaries, ways_out
from meshswarm.control.volumes.host_volumes import held_by, is_lost
from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.node import Node
from meshswarm.model.service import Service
from meshswarm.model.task import DesiredState, Reason, Task, TaskState
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.volume_transfer import TransferKind, TransferPhase
from meshswarm.store.lookups.replacements import Place, Vacancies, last_placed
from meshswarm.store.lookups.volume_groups import group_among
from meshswarm.store.lookups.volume_transfers import unfinished
from meshswarm.store.lookups.volumes import slot_of
from meshswarm.store.view import View

_TABLES = ("services", "rollouts", "nodes", "volume_sets", "volume_transfers", "held_volumes")
"""The tables that claims depend on, besides the tasks."""

ByNode = dict[NodeId, list[Claim]]


class Claims:
    """The claims in one view. Those of a node are computed when they are asked for."""

    def __init__(self, view: View, vacancies: Vacancies, known: ByNode) -> None:
        self.view, self.vacancies, self.known = view, vacancies, known

    @cached_property
    def nodes(self) -> frozenset[NodeId]:
        """The nodes that may have claims."""
        return frozenset((*self.vacancies.nodes.values(), *self.of_moves))

    def on(self, node_id: NodeId) -> list[Claim]:
        """Return the claims on the node."""
        return self._of_returns(node_id) + self.of_moves.get(node_id, [])

    def _of_returns(self, node_id: NodeId) -> list[Claim]:
        if (found := self.known.get(node_id)) is None:
            requests, found = returns_to(self.view, self.vacancies, node_id), []
            load = load_of(self.view, node_id) if requests else Load()
            for request in requests:
                node = self.view.nodes[node_id]
                if claim := _claim(request, request.unit, node, Occupied(load)):
                    found.append(claim)
                    load = load.and_of(claim.load)
            self.known[node_id] = found
        return found

    @cached_property
    def of_moves(self) -> ByNode:
        """The claims on other nodes than the last ones. The essential parts of units come first."""
        found, chosen = ByNode(), dict[int, NodeId]()
        moves = list(enumerate(moves_in(self.view, self.vacancies)))
        for number, move in moves:
            for part in move.unit.essentials:
                nodes = [chosen[number]] if number in chosen else move.nodes
                if node_id := next((x for x in nodes if self._grant(found, move, part, x)), None):
                    chosen[number] = node_id
        for number, move in moves:
            for part in move.unit.parts if number in chosen else ():
                self._grant(found, move, part, chosen[number])
        for ways in ways_out_in(self.view, self.vacancies, self._of_returns):
            any(self._grant(found, request, request.unit, request.nodes[0]) for request in ways)
        return found

    def _grant(self, found: ByNode, request: CapacityRequest, part: Unit, node_id: NodeId) -> bool:
        """Add the claims for a part and all that it needs to `found`, or none. Return which."""
        trial = {node_id: list(found.get(node_id, ()))}
        if not all(
            self._grant_alone(trial, request, unit, node_id) for unit in (part, *part.needs)
        ):
            return False
        found.update(trial if trial[node_id] else ())
        return True

    def _grant_alone(
        self, found: ByNode, request: CapacityRequest, part: Unit, node_id: NodeId
    ) -> bool:
        """Add the claim for a part of the request to `found`. Return whether the part fits."""
        view, others = self.view, self._of_returns(node_id) + found.get(node_id, [])
        there = (task for task in view.tasks_on(node_id) if not task.status.state.is_terminal)
        present = {(task.service_name, slot_of(task)) for task in there}
        rest = part.without(present.union(*(other.slots for other in others)))
        if not rest.tasks:
            return True
        own = {view.service_ids[name] for name, _ in request.unit.tasks}
        outranks = lesser(view, request.unit.priority) - own if request.preempts else frozenset()
        of_tasks = load_of(view, node_id, without=set(preemptible(view, node_id, outranks)))
        load = with_claims(of_tasks, against(view, others, rest, outranks))
        if claim := _claim(request, rest, view.nodes[node_id], load):
            found[node_id].append(claim)
        return claim is not None


_recent = Claims(View(), Vacancies(), {})
"""The last result. The next one takes from it all that has not changed."""


def claims_in(view: View) -> Claims:
    """Return the claims in the view, at its log time."""
    global _recent
    last = _recent
    is_alike = all(getattr(view, table) is getattr(last.view, table) for table in _TABLES)
    if is_alike and view.tasks is last.view.tasks and view.clock_ms == last.view.clock_ms:
        return last
    view = copy(view)  # a pass changes its view in place
    vacancies, touched = last.vacancies.following(last.view, view)
    known = last.known.copy() if is_alike else {}
    _recent = found = Claims(view, vacancies, {x: known[x] for x in known.keys() - touched})
    return found


def against(
    view: View, claims: Iterable[Claim], unit: Unit, outranks: Collection[ServiceId]
) -> list[Claim]:
    """Return the claims that are neither the unit's own, nor those of a service in `outranks`."""
    others = (claim for claim in claims if not any(unit.fills(*slot) for slot in claim.slots))
    return [claim for claim in others if view.service_ids.get(claim.claimant) not in outranks]


def share_of(unit: Unit, node: Node, load: Load) -> Load:
    """Return the capacity that the unit would take on a node with this load."""
    share = Load()
    for name, spec in unit.tasks:
        devices = devices_for(node, spec, load.and_of(share)) if spec.devices else ()
        share = share.claiming(more_of(spec, name), devices if isinstance(devices, tuple) else ())
    return share


def _claim(request: CapacityRequest, unit: Unit, node: Node, load: Occupied) -> Claim | None:
    """Return the unit's claim on the node; None if it could not start there."""
    checks = filter(None, (suits(spec) for _, spec in unit.tasks))
    if not fits(unit, node, load, CAPACITY) or not all(check(node) for check in checks):
        return None
    claimant, share = unit.tasks[0][0], share_of(unit, node, load)
    return Claim(claimant, request.purpose, share, unit.slots, request.until_ms)


# --- requests for claims, in the order in which they are granted ----------------------------------
# A slot that is meant to run asks for the node of its data or of its last task, and for the target
# of any move. A database that has lost its node to other tasks asks for one of its standbys.


TO_START, TO_MOVE = "to start there", "for its move"


@frozen
class CapacityRequest:
    """A unit that asks for the first of some nodes on which it fits."""

    unit: Unit
    nodes: Sequence[NodeId]
    purpose: str
    until_ms: int | None = None
    preempts: bool = False
    """Whether the unit counts on less important tasks to be preempted."""


def returns_to(view: View, vacancies: Vacancies, node_id: NodeId) -> list[CapacityRequest]:
    """Return the requests of slots that ran on the node, and then those of new sidecars."""
    places = () if is_lost(view, node_id) else vacancies.on(node_id)
    units = [pair for place in places for pair in _missing(view, vacancies, place, node_id)]
    units.sort(key=lambda pair: (pair[0], -pair[1].priority, not pair[1].is_essential))
    return [CapacityRequest(unit, [node_id], TO_START) for _, unit in units]


def _missing(
    view: View, vacancies: Vacancies, place: Place, node_id: NodeId
) -> Iterator[tuple[bool, Unit]]:
    """Yield the tasks that a vacant place is to get on its node, after whether they are new."""
    family = [view.services[service_id] for service_id in vacancies.families[place[0]]]
    tasks = [view.tasks[task_id] for task_id in vacancies.task_ids[place]]
    last = last_placed(place[0], tasks)
    assert last is not None, "only a place with such a task is vacant"
    slots = {service.id: Slot(number=last.slot) for service in family}
    for key in {task.service_id for task in tasks}:
        (slots[key],) = slots_of(task for task in tasks if task.service_id == key)
    wanted = [service for service in family if _is_wanted(service, slots[service.id])]
    here = {x.service_id for x in tasks if x.node_id == node_id and not x.status.state.is_terminal}
    missing = [service for service in wanted if service.id not in here]
    if last.is_live:
        # The node was chosen for the sidecars that existed then. Later ones have no claim.
        is_new = last.status.state < TaskState.RUNNING
        for sidecar in missing:
            if is_new or slots[sidecar.id].tasks or sidecar.created_at_ms <= last.created_at_ms:
                yield not slots[sidecar.id].tasks, part_of(view, [sidecar], last.slot, place[1])
    elif (ran := [service for service in missing if slots[service.id].tasks]) and wanted[
        0
    ] is family[0]:
        has_data = _has_kept_data(view, last, node_id)
        was_cut = last.desired <= DesiredState.RUNNING or last.ending is Reason.VOLUME_TRANSFER
        if has_data or (was_cut and slots[place[0]].live is None):
            yield False, evolve(part_of(view, ran, last.slot, place[1]), is_essential=has_data)


def _has_kept_data(view: View, task: Task, node_id: NodeId) -> bool:
    """Return whether the node has the ended task's data, and has had it ever since."""
    row = group_among(view, volumes := held_by(view, task), (node_id,))
    has_come_back = row and row.last_switch and row.last_switch.at_ms > task.status.since_ms
    return bool(volumes) and not has_come_back


def _is_wanted(service: Service, slot: Slot) -> bool:
    spec = service.spec
    is_kept = not slot.is_left if slot.tasks else slot.number <= spec.replicas
    return is_kept and (spec.mode.is_global or spec.replicas > 0) and goes_on(service, slot)


def moves_in(view: View, vacancies: Vacancies) -> Iterator[CapacityRequest]:
    """Yield the requests of units whose data has reached another node, or is on its way there."""
    for row in _unsettled_groups(view, vacancies):
        unit, takeover = unit_of(view, row.primary, row.volumes), row.takeover
        if not is_lost(view, row.primary):
            yield CapacityRequest(unit, [row.primary], TO_START, preempts=True)
        until_ms = takeover.began_ms + STALL_MS if takeover and not takeover.target else None
        if until_ms is None or view.clock_ms < until_ms:
            yield CapacityRequest(unit, next_primaries(view, row), TO_MOVE, until_ms, preempts=True)
    for transfer in unfinished(view) if vacancies.families else ():
        source = transfer.source if transfer.kind is TransferKind.MOVE else transfer.replaces
        if (
            source is not None
            and not transfer.phase.is_failure
            and not is_lost(view, transfer.target)
        ):
            holder = transfer.target if transfer.phase is TransferPhase.CLEANING else source
            yield CapacityRequest(
                unit_of(view, holder, transfer.names), [transfer.target], TO_MOVE, preempts=True
            )


def ways_out_in(
    view: View, vacancies: Vacancies, returns: Callable[[NodeId], list[Claim]]
) -> Iterator[list[CapacityRequest]]:
    """Yield the alternatives of each group that other tasks have crowded out of its primary."""
    for row in (
        group for group in _unsettled_groups(view, vacancies) if not is_lost(view, group.primary)
    ):
        parts = unit_of(view, row.primary, row.volumes).essentials
        slots = {slot for unit in parts for slot in unit.slots}
        tasks = (task for name, _ in slots for task in view.tasks_of(view.service_ids[name]))
        own = [task for task in tasks if (task.service_name, slot_of(task)) in slots]
        if not own or any(task.is_live and task.node_id is not None for task in own):
            continue
        last = max(own, key=lambda task: (task.node_id is not None, task.created_at_ms, task.id))
        if last.ending is Reason.PREEMPTED or not any(
            slots & x.slots for x in returns(row.primary)
        ):
            since_ms = min((x.created_at_ms for x in own if x.is_live), default=view.clock_ms)
            ways = ways_out(view, row, since_ms)
            yield [
                CapacityRequest(x, [node], TO_MOVE, until_ms)
                for node, until_ms in ways
                for x in parts
            ]


def _unsettled_groups(view: View, vacancies: Vacancies) -> list[VolumeGroup]:
    """Return the volume groups that may lack a task on their primary, or will soon leave it."""

    def is_unsettled(row: VolumeGroup) -> bool:
        ids = vacancies.families.keys() & map(view.service_ids.get, row.services)
        tasks = (task for service_id in ids for task in view.tasks_of(service_id))
        is_moving = row.takeover or row.moves_to or not vacancies.services.isdisjoint(ids)
        return bool(
            ids and (is_moving or any(x.is_live and x.node_id != row.primary for x in tasks))
        )

    return sorted(filter(is_unsettled, view.volume_sets.values()), key=partial(turn_of, view))
