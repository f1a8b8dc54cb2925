"""Keep the room of tasks that have just ended for their successors.

An ended task no longer counts as load. So another service's waiting task or release could take its
room, and a crash or a reboot would keep an app down.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.followers import anchors_of
from meshswarm.control.scheduling.loads import more_of
from meshswarm.control.scheduling.preempt import immovable
from meshswarm.control.scheduling.priorities import priority_of
from meshswarm.control.services.restart import stays_down
from meshswarm.ids import ServiceId
from meshswarm.model.node import NodeState
from meshswarm.model.service import Service
from meshswarm.model.task import DesiredState, Task
from meshswarm.store.view import View

RESTLESS = 100
"""How many restless slots of a service are searched for tasks that have just ended."""

Ended = Mapping[ServiceId, Sequence[Task]]


def just_ended(state: PassState, service_ids: Sequence[ServiceId]) -> Ended:
    """Return the tasks of these services that have ended by themselves, and await a successor.

    A follower's task belongs to its anchor if that has ended too, since the anchor is placed with
    room for both.
    """
    view, found = state.view, defaultdict[ServiceId, list[Task]](list)
    services = (x for x in map(view.services.get, service_ids) if x and not x.spec.mode.is_job)
    own = {one.id: tasks for one in services if (tasks := list(_ended_of(state, one)))}
    for service_id, tasks in own.items():
        anchors = (one.id for one in anchors_of(view, view.services[service_id]) if one.id in own)
        *_, first = service_id, *anchors
        found[first] += tasks
    return found


def _ended_of(state: PassState, service: Service) -> Iterator[Task]:
    view = state.view
    for slot in state.slots_of(service.id).first_others(RESTLESS):
        task = slot.latest
        if slot.live or task is None or task.desired is not DesiredState.RUNNING:
            continue
        node = view.nodes.get(task.node_id) if task.node_id else None
        is_over = stays_down(slot, view.spec_of(task).task.restart, service.revision)
        if node is not None and node.state is not NodeState.DOWN and not is_over:
            yield task


def keeping_room(
    state: PassState, service_ids: Iterable[ServiceId], ended: Ended
) -> Iterator[ServiceId]:
    """Yield the services for their visits. Until its visit, a service keeps its ended tasks' room.

    That holds within a priority, which is enough if those services come first in it. An `immovable`
    database keeps its room against all priorities. A service that was visited while others kept
    room is visited again, since they may not have used it.
    """

    def rank(service_id: ServiceId) -> int | None:
        view = state.view
        return priority_of(view, view.services[service_id]) if service_id in ended else None

    kept, again = _Kept(state, ended), list[ServiceId]()
    kept.add(immovable(state.view))
    for group in [list(same) for _, same in groupby(service_ids, rank)]:
        kept.add(group)
        for service_id in group:
            kept.remove([service_id])
            yield service_id
            if service_id in ended and _is_database_without_node(state.view, service_id):
                lent = kept.remove(x for x in group if not _has_standby(state.view, x))
                yield service_id
                kept.add(lent)
            followers = sorted({x.service_id for x in ended.get(service_id, ())} - {service_id})
            yield from followers
            again += [service_id, *followers] if kept.service_ids else []
    yield from again


def _has_standby(view: View, service_id: ServiceId) -> bool:
    return view.services[service_id].spec.standby is not None


def _is_database_without_node(view: View, service_id: ServiceId) -> bool:
    """Return whether the service has lost its room, as to a takeover. Others then give theirs."""
    return service_id in view.unplaced and _has_standby(view, service_id)


class _Kept:
    """The services whose ended tasks hold their room."""

    def __init__(self, state: PassState, ended: Ended) -> None:
        self._state, self._ended = state, ended
        self.service_ids: set[ServiceId] = set()

    def add(self, service_ids: Iterable[ServiceId]) -> None:
        """Hold the room of these services."""
        for service_id in self._ended.keys() & service_ids:
            self.service_ids.add(service_id)
            for task in self._ended[service_id]:
                assert task.node_id is not None, "only a task with a node counts as just ended"
                more = more_of(self._state.view.spec_of(task).task, task.service_name)
                self._state.hold(task.node_id, task.id, more.only_room())

    def remove(self, service_ids: Iterable[ServiceId]) -> set[ServiceId]:
        """Free the room of these services, and return those that held any."""
        found = self.service_ids.intersection(service_ids)
        self.service_ids -= found
        self._state.release([task.id for one in found for task in self._ended[one]])
        return found
