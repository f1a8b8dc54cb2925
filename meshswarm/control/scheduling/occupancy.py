"""Give `fit` the load by which to judge a node: its tasks, and the claims of others."""

from collections.abc import Collection, Iterable

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.claims import against, claims_in, share_of
from meshswarm.control.scheduling.fit import CAPACITY, misfit
from meshswarm.control.scheduling.loads import Load, Occupied, load_of, with_claims
from meshswarm.control.scheduling.priorities import preemptible
from meshswarm.control.scheduling.units import Unit
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.store.lookups.volumes import slot_of
from meshswarm.store.view import Table, View


class Occupancy:
    """The loads of the nodes, as one unit meets them in a pass.

    The tasks in `without` count as gone, and so do the claims of the services in `outranks`.
    """

    def __init__(
        self,
        state: PassState,
        unit: Unit,
        without: Collection[TaskId] = (),
        outranks: Collection[ServiceId] = (),
    ) -> None:
        self._state, self._unit, self._without, self._outranks = state, unit, without, outranks
        self._left = {state.view.tasks[task_id].node_id for task_id in without}
        self._claims = claims_in(state.view)
        self.special = {*self._claims.nodes, *state.nominated, *self._left}
        """The nodes whose load may differ from that of their tasks."""

    def of(self, node_id: NodeId, gone: Collection[TaskId] = ()) -> Occupied:
        """Return the node's load, without the tasks in `gone` too."""
        state = self._state
        if gone or node_id in self._left:
            load = state.load_without(node_id, {*self._without, *gone})
        else:
            load = state.load_of(node_id)
        return self.with_claims_on(node_id, load)

    def with_claims_on(self, node_id: NodeId, load: Load) -> Occupied:
        """Return this load of the node's tasks together with the claims of others."""
        state = self._state
        if not (nominated := state.held_on(node_id)) and node_id not in self.special:
            return Occupied(load)
        names = {claim.claimant for claim in nominated}
        derived = (claim for claim in self._claims.on(node_id) if claim.claimant not in names)
        claims = against(state.view, (*derived, *nominated), self._unit, self._outranks)
        state.has_met_claims |= bool(claims)
        return with_claims(load, claims)


def shortage(
    view: View,
    unit: Unit,
    node_id: NodeId,
    outranks: Collection[ServiceId] = (),
    first: Iterable[Unit] = (),
) -> str:
    """Return the capacity that the node would lack for the unit later, as a clause; else "".

    By then, the tasks of the unit's slots are replaced, those of `outranks` are preempted, and the
    units in `first` have started.
    """
    node, first = view.nodes[node_id], list(first)
    both = Unit(slots=unit.slots.union(*(other_unit.slots for other_unit in first)))
    own = (
        task.id for task in view.tasks_on(node_id) if both.fills(task.service_name, slot_of(task))
    )
    load = load_of(view, node_id, without={*own, *preemptible(view, node_id, outranks)})
    for other in first:
        load = load.and_of(share_of(other, node, load))
    claims = against(view, claims_in(view).on(node_id), both, outranks)
    refusal = misfit(unit, node, with_claims(load, claims), CAPACITY)
    return f"{node.name} {refusal}" if refusal else ""


def watch_claims(state: PassState) -> None:
    """Let waiting tasks try again when a claim expires, or if this pass may have ended one."""
    claims = (claim for some in claims_in(state.view).of_moves.values() for claim in some)
    ends_ms = [claim.until_ms for claim in claims if claim.until_ms is not None]
    ends_ms += [state.now_ms] if state.commands and state.has_met_claims else []
    if ends_ms:
        state.wake(min(ends_ms))
        state.revisit.add((Table.VOLUME_SETS, ""))  # the change of any volume group makes them try
