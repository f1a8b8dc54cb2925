"""Keep other tasks off the room that a volume set needs before, in and just after a takeover."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial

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
    moving_with,
    turn_of,
)
from meshswarm.control.standby.standbys import can_own, is_open
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.node import Node
from meshswarm.model.standby import Takeover, VolumeSet
from meshswarm.store.lookups.standby import sorted_sets
from meshswarm.store.view import Table, View

WAY_OUT_MS = 300_000
"""How long room is kept for a set without room, from its loss or from the other node's return."""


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
    view, chosen = state.view, defaultdict[NodeId, list[Demand]](list)
    waiting = {*state.disturbed, *view.unplaced}
    rows = (
        x
        for x in sorted_sets(view)
        if not waiting.isdisjoint(map(view.service_ids.get, x.services))
    )
    for row in sorted((x for x in rows if is_stranded(view, x)), key=partial(turn_of, view)):
        for node, until_ms in _ways_out(view, row, state.now_ms):
            if demand := least_demand_on(view, row, node.id, chosen[node.id]):
                chosen[node.id].append(demand)
                state.release(_keys(row, demand))
                _hold(state, row, node.id, demand, up_to=demand.priority)
                state.wake(until_ms)
                state.revisit.add((Table.VOLUME_SETS, row.id))
                break


def _ways_out(view: View, row: VolumeSet, now_ms: int) -> Iterator[tuple[Node, int]]:
    """Yield the nodes to which a stranded set may soon move, each with the end of that hope."""
    tasks = (task for one in moving_with(view, row) for task in view.tasks_of(one.id))
    waiting = [task.created_at_ms for task in tasks if task.is_live and task.node_id is None]
    since_ms = min(waiting, default=now_ms)
    if (
        row.takeover
        or not row.is_ready
        or row.obstacle
        or (row.failure and row.failed_ms >= since_ms)
    ):
        return
    is_able = can_own(view, row)
    for node in sorted(view.sorted_nodes(), key=lambda one: row.standby(one.id) is None):
        until_ms = max(since_ms, node.since_ms) + WAY_OUT_MS
        if now_ms < until_ms and is_open(node) and is_able(node) and _gets_copy(row, node):
            yield node, until_ms


def _gets_copy(row: VolumeSet, node: Node) -> bool:
    """Return whether the node has, or can get, the set's data while none of its tasks runs."""
    if row.policy.streams:
        return node.id == row.stream.sync
    if (standby := row.standby(node.id)) is not None:
        return not standby.obstacle
    return node.id != row.owner and not node.description.low_volume_pool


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
