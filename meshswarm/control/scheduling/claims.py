"""Derive the claims on each node: capacity that counts as taken although no task has it yet.

`claimants` says who asks for a node. A claim holds only if it fits beside the node's tasks and the
claims before it, so claims never block each other. Slots that return to their node come first, then
moves and takeovers, and last the databases that look for a new node.
"""

from collections.abc import Collection, Iterable
from copy import copy
from functools import cached_property

from meshswarm.control.scheduling.claimants import (
    CapacityRequest,
    moves_in,
    returns_to,
    ways_out_in,
)
from meshswarm.control.scheduling.filters import devices_for, suits
from meshswarm.control.scheduling.fit import CAPACITY, fits
from meshswarm.control.scheduling.loads import Claim, Load, Occupied, load_of, more_of, with_claims
from meshswarm.control.scheduling.priorities import lesser, preemptible
from meshswarm.control.scheduling.units import Unit
from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.node import Node
from meshswarm.store.lookups.vacancies import Vacancies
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
