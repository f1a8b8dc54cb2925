"""Preempt: stop less important tasks when a more important one finds no node.

This happens only if nothing else helps. The least important tasks are stopped first, then those
without data, and as few as possible. No service loses more tasks than its budget allows. A task
that nothing would replace is never stopped, and neither is a streamed database that is about to get
a synchronous copy.

The waiting task claims the node for the rest of the pass, and again in each later one. Tasks that
are being preempted or removed count as gone, so that no second task is stopped for the same one.
"""

import heapq
from collections.abc import Collection, Iterable, Sequence

from attrs import frozen

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.filters import filters_by_load, suits
from meshswarm.control.scheduling.fit import fits
from meshswarm.control.scheduling.loads import more_of
from meshswarm.control.scheduling.max_skew import Skew, skew_of
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.priorities import budget_of, lesser, priority_of
from meshswarm.control.scheduling.sidecars import main_services_of, with_sidecars
from meshswarm.control.scheduling.units import single
from meshswarm.control.volumes.host_volumes import held_by
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.node import Node
from meshswarm.model.service import RestartCondition, Service, TaskSpec
from meshswarm.model.task import DesiredState, Reason, Task
from meshswarm.store.commands import SetDesired
from meshswarm.store.view import View


@frozen(kw_only=True, order=True)
class _Offer:
    """The offer of one node to the waiting task: the tasks that must stop there, if any."""

    highest: int
    """Priority of the most important victim."""
    held: int
    """How many of the victims cannot simply start elsewhere, since their data is on this node."""
    number: int
    node: str
    victims: tuple[TaskId, ...]
    node_id: NodeId


def preempt_for(
    state: PassState,
    service: Service,
    spec: TaskSpec,
    waiting: Sequence[TaskId],
    only: Collection[NodeId] | None = None,
) -> None:
    """Preempt tasks for the waiting ones, and keep their resources free.

    `only` limits the search to these nodes. A global service has no waiting tasks: an id in
    `waiting` then stands for a slot.
    """
    outranked = outranked_by(state.view, service)
    if not outranked:
        return
    state.promised.difference_update(waiting)
    state.release(waiting)
    preemption = _Preemption(state, service.spec.name, spec, outranked)
    skew = skew_of(state, spec, service.spec.name) if only is None else None
    nodes = _suited_nodes(state, spec, only)
    offers = [offer for node in nodes if (offer := preemption.offer(node)) is not None]
    heapq.heapify(offers)
    for task_id in waiting:
        # An earlier offer may have used up a service's budget, so `_best` checks each offer again.
        best = _best(state, preemption, offers, skew)
        if best is None:
            return
        preemption.take(best, task_id)
        if skew is not None:
            skew.note(state.view.nodes[best.node_id])
        state.promised.add(task_id)
        further = preemption.offer(state.view.nodes[best.node_id])
        if further is not None:
            heapq.heappush(offers, further)


def can_preempt_for(
    state: PassState, service: Service, only: Collection[NodeId] | None, without: Collection[TaskId]
) -> bool:
    """Return whether `preempt_for` would find a node for one task, once those in `without` end."""
    if not (outranked := outranked_by(state.view, service)):
        return False
    spec = with_sidecars(state.view, service.spec.name, service.spec.task)
    preemption = _Preemption(state, service.spec.name, spec, outranked, without)
    own = {state.view.tasks[task_id].node_id for task_id in without}
    refused = state.without_offer.setdefault((service.id, len(state.commands)), set())
    for node in _suited_nodes(state, spec, only):
        if (node.id in own or node.id not in refused) and preemption.offer(node):
            return True
        refused.add(node.id)
    return False


def has_preempted(view: View, service: Service) -> bool:
    """Return whether an earlier pass has stopped other tasks for one that still waits."""
    waiting = (view.tasks[task_id] for task_id in view.unplaced.get(service.id, ()))
    return any(task.status.reason is Reason.WAITS_FOR_ROOM for task in waiting)


def outranked_by(view: View, service: Service) -> frozenset[ServiceId]:
    """Return the services whose tasks and claims yield to this one. Its main container does not."""
    mains = {other.id for other in main_services_of(view, service)}
    return lesser(view, priority_of(view, service)) - mains


def _suited_nodes(state: PassState, spec: TaskSpec, only: Collection[NodeId] | None) -> list[Node]:
    suited = suits(spec)
    return [
        node
        for node in state.candidates(spec)
        if (only is None or node.id in only) and (suited is None or suited(node))
    ]


def _best(
    state: PassState, preemption: _Preemption, offers: list[_Offer], skew: Skew | None
) -> _Offer | None:
    """Take the best offer off the heap, checked again; None if no offer is left.

    Offers of nodes that would get too far ahead of others (`max_skew`) stay on the heap.
    """
    ahead: list[_Offer] = []
    found = None
    while offers and found is None:
        best = heapq.heappop(offers)
        node = state.view.nodes[best.node_id]
        if skew is not None and skew.against(node) is not None:
            ahead.append(best)
        elif (renewed := preemption.offer(node)) is not None and renewed <= best:
            found = renewed
        elif renewed is not None:
            heapq.heappush(offers, renewed)
    for offer in ahead:
        heapq.heappush(offers, offer)
    return found


class _Preemption:
    """The search for tasks to stop, on nodes as they will be once all stopping tasks have
    stopped."""

    def __init__(
        self,
        state: PassState,
        name: str,
        spec: TaskSpec,
        lesser: Collection[ServiceId],
        without: Collection[TaskId] = (),
    ) -> None:
        self._state = state
        self._unit = single(state.view, name, spec)
        self._lesser = lesser
        self._occupancy = Occupancy(state, self._unit, without, lesser)
        self._filters = filters_by_load(spec)
        self._more = more_of(spec, name)
        self._budgets: dict[ServiceId, float] = {}

    def offer(self, node: Node) -> _Offer | None:
        """Return the fewest tasks that must stop on the node for one more task; None if that cannot
        help."""
        tasks = self._state.view.tasks_on(node.id)
        may_stop = self._may_stop(tasks)
        if not self._fits(node, tasks, may_stop):
            return None
        victims: list[Task] = []
        while not self._fits(node, tasks, victims):
            victims.append(may_stop[len(victims)])
        for victim in sorted(victims, key=self._worth, reverse=True):
            spared = [task for task in victims if task is not victim]
            if self._fits(node, tasks, spared):
                victims = spared
        return _Offer(
            highest=max((self._priority(task) for task in victims), default=-(1 << 62)),
            held=sum(bool(held_by(self._state.view, task)) for task in victims),
            number=len(victims),
            node=node.name,
            victims=tuple(task.id for task in victims),
            node_id=node.id,
        )

    def take(self, offer: _Offer, task_id: TaskId) -> None:
        """Stop the offer's victims, and keep the resources for the waiting task."""
        for victim in offer.victims:
            service_id = self._state.view.tasks[victim].service_id
            self._budgets[service_id] -= 1
            self._state.disturbed.add(service_id)
            self._state.do(
                SetDesired(task_id=victim, desired=DesiredState.SHUTDOWN, reason=Reason.PREEMPTED)
            )
        self._state.hold(offer.node_id, task_id, self._more)

    def _may_stop(self, tasks: Iterable[Task]) -> list[Task]:
        """Return the tasks that may be stopped, the least important first."""
        found: list[Task] = []
        used: dict[ServiceId, int] = {}
        for task in sorted(tasks, key=self._worth):
            if task.service_id not in self._lesser or not task.is_live:
                continue
            restart = self._state.view.spec_of(task).task.restart
            spent = used.get(task.service_id, 0)
            if restart.condition is RestartCondition.NONE or spent >= self._budget(task.service_id):
                continue
            used[task.service_id] = spent + 1
            found.append(task)
        return found

    def _fits(self, node: Node, tasks: Iterable[Task], victims: Sequence[Task]) -> bool:
        """Return whether the node takes one more task once the victims, and tasks that leave
        anyway, are gone."""
        gone = {task.id for task in victims} | {task.id for task in tasks if _frees_capacity(task)}
        return fits(self._unit, node, self._occupancy.of(node.id, gone), self._filters)

    def _worth(self, task: Task) -> tuple[int, bool, int, str]:
        """Sort tasks in the order in which they are preempted.

        The order is: the smallest priority, then tasks that may start elsewhere, then the youngest.
        """
        is_held = bool(held_by(self._state.view, task))
        return (self._priority(task), is_held, -task.created_at_ms, task.id)

    def _priority(self, task: Task) -> int:
        service = self._state.view.services.get(task.service_id)
        return priority_of(self._state.view, service) if service else 0

    def _budget(self, service_id: ServiceId) -> float:
        """Return how many more of the service's tasks may be missing."""
        if service_id not in self._budgets:
            service = self._state.view.services[service_id]
            self._budgets[service_id] = budget_of(self._state.view, service)
        return self._budgets[service_id]


def _frees_capacity(task: Task) -> bool:
    """Return whether the task stops and leaves its resources to others: no successor has a claim on
    them."""
    return task.desired is DesiredState.REMOVE or (
        task.desired > DesiredState.RUNNING and task.ending is Reason.PREEMPTED
    )
