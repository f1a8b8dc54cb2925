"""Keep other tasks off the room that a volume set needs during a takeover, and just after it."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.loads import more_of, shunned_by
from meshswarm.control.standby.room import (
    Demand,
    demand_for_return,
    demand_on,
    demands_of_arrivals,
    lack_of_room,
)
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.standby import Takeover, VolumeSet
from meshswarm.store.view import Table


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
    keys = [TaskId(f"{row.id}.{number}") for number in range(len(demand.tasks))]
    for key, (name, spec) in zip(keys, demand.tasks, strict=True):
        state.hold(node_id, key, more_of(spec, name), up_to)
    return keys
