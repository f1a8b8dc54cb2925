"""Keep other tasks off the room that a volume set needs before, in and just after a takeover."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.loads import more_of, shunned_by
from meshswarm.control.standby.room import (
    Demand,
    demand_for_return,
    demand_on,
    demands_of_arrivals,
    is_stranded,
    lack_of_room,
    least_demand_on,
)
from meshswarm.control.standby.standbys import can_own, is_open
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.standby import Takeover, VolumeSet
from meshswarm.store.lookups.standby import sorted_sets
from meshswarm.store.view import Table, View


def keep_next_room(
    state: PassState, row: VolumeSet, takeover: Takeover, takers: Iterable[NodeId], until_ms: int
) -> None:
    """Keep other tasks off the resources that the set's tasks will need on their next node.

    This ends at `until_ms`. A more important task may take them if it fits nowhere else.
    """
    view, ranked = state.view, sorted(takers, key=lambda one: one != row.stream.sync)
    nodes = [takeover.target] if takeover.target else ranked
    target = next((x for x in nodes if x == row.owner or not lack_of_room(view, row, x)), None)
    if target is None or state.now_ms >= until_ms:
        return
    demand = demand_on(view, row, target)
    _hold(state, row, target, demand, up_to=demand.priority)
    state.wake(until_ms)
    state.revisit.add((Table.VOLUME_SETS, row.id))


def keep_old_room(state: PassState, row: VolumeSet, takeover: Takeover) -> None:
    """Keep the room that the stopped tasks had on their owner, since the move may be called off."""
    view = state.view
    if takeover.target == row.owner or is_lost(view, row.owner):
        return
    demand = demand_for_return(view, row)
    shunned = {name for one in view.services.values() for name in shunned_by(one.spec.task)}
    for number, (name, spec) in enumerate(demand.tasks):
        more = more_of(spec, name)
        # The room must not attract tasks that run beside these, but must keep off the others.
        key = TaskId(f"{row.id}.back.{number}")
        state.hold(row.owner, key, more if name in shunned else more.only_room(), demand.priority)


def keep_ways_out(state: PassState) -> None:
    """Keep room on another node for each set that has none on its owner, until it can move there.

    Otherwise waiting tasks, or those that make way together with the set's, would take it first.
    """
    view = state.view
    waiting = {view.services[one].spec.name for one in state.disturbed if one in view.services}
    for row in sorted_sets(view):
        waits = any(x in waiting or view.service_ids.get(x) in view.unplaced for x in row.services)
        if waits and row.takeover is None and is_stranded(view, row):
            demands = ((x, least_demand_on(view, row, x)) for x in _next_owners(view, row))
            if found := next(((x, demand) for x, demand in demands if demand), None):
                state.release(_keys(row, found[1]))
                _hold(state, row, *found, up_to=found[1].priority)


def _next_owners(view: View, row: VolumeSet) -> list[NodeId]:
    """Return the nodes to which a set without running tasks can move, its standbys first."""
    is_able, blocked = can_own(view, row), {one.node_id for one in row.standbys if one.obstacle}
    nodes = [x.id for x in view.sorted_nodes() if x.id != row.owner and is_open(x) and is_able(x)]
    if row.policy.streams:
        return [one for one in nodes if one == row.stream.sync]
    return sorted((x for x in nodes if x not in blocked), key=lambda x: row.standby(x) is None)


@contextmanager
def room_for_arrivals(state: PassState) -> Iterator[None]:
    """Count the room as taken that a set needs on its new owner, before its tasks are placed.

    A lost task that is given up for that room would use up its service's `max_unavailable`. No
    other task of that service could then make way for the set.
    """
    arrivals = demands_of_arrivals(state.view)
    held = [one for row, demand in arrivals for one in _hold(state, row, row.owner, demand)]
    yield
    state.release(held)


def _hold(
    state: PassState, row: VolumeSet, node_id: NodeId, demand: Demand, up_to: int | None = None
) -> list[TaskId]:
    keys = _keys(row, demand)
    for key, (name, spec) in zip(keys, demand.tasks, strict=True):
        state.hold(node_id, key, more_of(spec, name), up_to)
    return keys


def _keys(row: VolumeSet, demand: Demand) -> list[TaskId]:
    return [TaskId(f"{row.id}.{number}") for number in range(len(demand.tasks))]
