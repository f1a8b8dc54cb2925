"""Wait until a dev cluster is up, and measure what a failure costs, through a client."""

import asyncio
import math
from collections.abc import Callable, Iterable
from contextlib import aclosing, suppress

from attrs import field, frozen

from meshswarm.answers import ManagerStatus, leader_of
from meshswarm.client import Client
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.control.nodes.lost_tasks import borne_ms
from meshswarm.control.services.restart import restart_of, stays_down
from meshswarm.control.services.slots import Slot, slots_of
from meshswarm.control.volumes.host_volumes import held_by
from meshswarm.dev.layout import Layout
from meshswarm.errors import MeshswarmError, Unavailable, WaitTimedOut
from meshswarm.ids import NodeId, ServiceId, TaskId, Term
from meshswarm.model.node import NodeState
from meshswarm.model.task import Reason, Task, TaskState
from meshswarm.model.volume import LostNode
from meshswarm.node import process_files as processes
from meshswarm.node.process_files import Pulse
from meshswarm.store.view import Table, View

START_S = 30.0
"""The time that the nodes have to start and elect a leader."""

COST_S = 60.0
"""The time for which the consequences of a failure are watched."""

POLL_S = 0.03
"""The pause between two questions for the leader."""

LONGEST_WAIT_S = 45.0
"""A task whose service waits longer than this for a silent node is not followed."""

DECIDING_S = 2.0
"""The time that the leader gets to replace a task once its service no longer waits."""


@frozen(kw_only=True)
class UnreplacedTasks:
    """The tasks of a killed node that have no replacement yet."""

    ended_before: frozenset[TaskId]
    """The tasks that had ended before the kill. They replace nothing."""
    left: tuple[Task, ...]

    def after(self, view: View) -> UnreplacedTasks:
        """Return the recovery without the tasks whose successors run or have completed."""
        slots = _slots(view, self.left)
        left = (task for task in self.left if not self._is_replaced(task, slots))
        return UnreplacedTasks(ended_before=self.ended_before, left=tuple(left))

    def patience_s(self, view: View) -> float:
        """Return how long to wait for further replacements, in seconds since the election.

        The result is infinite until the node counts as down, and while a replacement is under way.
        """
        slots = _slots(view, self.left)
        return max((_patience_s(view, t, slots.get(_key(t))) for t in self.left), default=0.0)

    def _is_replaced(self, lost: Task, slots: dict[tuple[ServiceId, int], Slot]) -> bool:
        slot = slots.get(_key(lost))
        return slot is not None and any(
            task.is_healthy or task.status.state is TaskState.COMPLETE
            for task in slot.tasks
            if task.node_id != lost.node_id and task.id not in self.ended_before
        )


def recovery_of(view: View, lost: Iterable[Task]) -> UnreplacedTasks:
    """Begin to follow these tasks, one for each slot. `view` is from before the kill."""
    ended = frozenset(task.id for task in view.tasks.values() if task.status.state.is_terminal)
    return UnreplacedTasks(
        ended_before=ended, left=tuple({_key(task): task for task in lost}.values())
    )


def _patience_s(view: View, lost: Task, slot: Slot | None) -> float:
    """Return `UnreplacedTasks.patience_s` for one task."""
    service = view.services.get(lost.service_id)
    if service is None or slot is None or slot.is_left:
        return 0.0
    if slot.live is None:
        run = view.runs.get(service.id)
        policy = restart_of(service, view.spec_of(slot.tasks[-1]).task)
        is_run_over = run is not None and run.phase.is_over
        return 0.0 if is_run_over or stays_down(slot, policy, service.revision) else math.inf
    if slot.live.node_id != lost.node_id:
        return 0.0 if slot.live.status.reason is Reason.NO_SUITABLE_NODE else math.inf
    node = view.nodes.get(lost.node_id) if lost.node_id else None
    if node is None or node.state is not NodeState.DOWN:
        return math.inf
    # The leader leaves a task on its dead node if no other node takes it, or its service waits.
    spec = view.spec_of(slot.live).task
    if not spec.lost_after_s and spec.stop_after_s is None:
        return 0.0
    borne_s = borne_ms(spec, LivenessPolicy()) / 1_000
    return borne_s + DECIDING_S if borne_s <= LONGEST_WAIT_S else 0.0


def _slots(view: View, tasks: Iterable[Task]) -> dict[tuple[ServiceId, int], Slot]:
    """Return all slots of the services of these tasks."""
    return {
        (service_id, slot.number): slot
        for service_id in {task.service_id for task in tasks}
        for slot in slots_of(view.tasks_of(service_id))
    }


def _key(task: Task) -> tuple[ServiceId, int]:
    return task.service_id, task.slot


@frozen(kw_only=True)
class Cost:
    """The cost of losing the leader. Times are in seconds since the kill."""

    lost: str
    leader: str
    term: Term
    leader_s: float
    replicas: int = field(default=0)
    """The number of tasks that were replaced."""
    replaced_s: float | None = None
    """None if no task was replaced."""
    waiting: tuple[str, ...] = ()
    """The tasks that wait for the lost node, because it has their volumes."""
    not_replaced: tuple[str, ...] = ()
    """The tasks that fit on no other node, must run only once, or have a long `lost_after`."""


async def wait_until_up(client: Client, layout: Layout, tell: Callable[[str], None]) -> None:
    """Return once a manager leads and every node of the layout is ready.

    :raises MeshswarmError: if a node's process ends meanwhile; it has the last lines of the log.
    :raises WaitTimedOut: if that takes too long.
    """
    try:
        async with asyncio.timeout(START_S):
            leader = await _leader(client, layout)
            tell(f"{leader.name} leads in term {leader.term}")
            await _all_ready(client, layout, tell)
    except TimeoutError:
        raise WaitTimedOut(
            f"the nodes were not up after {START_S:g} s",
            details=[
                f"{node.name}: {line}" for node in layout.nodes() for line in node.last_words(2)
            ],
            hint=f"the whole logs: {layout.root}/*/node.log",
        ) from None


async def _leader(client: Client, layout: Layout) -> ManagerStatus:
    while True:
        for node in layout.nodes():
            if processes.pulse(processes.noted(node.mark)) is Pulse.ENDED:
                raise MeshswarmError(
                    f"{node.name} ended as it started",
                    where=str(node.log),
                    details=node.last_words(),
                )
        leader = leader_of(await client.statuses())
        if leader is not None:
            return leader
        await asyncio.sleep(POLL_S)


async def _all_ready(client: Client, layout: Layout, tell: Callable[[str], None]) -> None:
    wanted = {node.name for node in layout.nodes()}
    reported: set[str] = set()
    async with aclosing(client.watch(Table.NODES)) as views:
        async for view in views:
            ready = {n.name for n in view.nodes.values() if n.state is NodeState.READY}
            for name in sorted(ready & wanted - reported):
                tell(f"{name} is ready")
            reported |= ready
            if wanted <= ready:
                return


async def cost_of_losing_leader(client: Client, aim: Callable[[str], Callable[[], None]]) -> Cost:
    """Kill the leader, and measure until the cluster has recovered.

    `aim` returns the function that kills the node with the given name.

    :raises Unavailable: if there is no leader, or too few managers are left for another one.
    :raises WaitTimedOut: if the cluster does not recover in time.
    """
    answers = await client.statuses()
    old = leader_of(answers)
    if old is None:
        raise Unavailable("there is no leader to kill", hint="meshswarm cluster status")
    view = await client.read()
    waiting = tasks_bound_to(view, old.id)
    lost = recovery_of(view, set(_numbered_tasks(view, old.id)) - set(waiting))
    clock = asyncio.get_running_loop().time
    strike = aim(old.name)
    began = clock()
    strike()
    left = sum(answer.status is not None for answer in answers) - 1
    if left <= len(answers) // 2:
        raise Unavailable(
            f"{old.name} is lost, and with it the majority: {left} of {len(answers)} are left",
            hint=f"meshswarm dev start {old.name}",
        )
    try:
        async with asyncio.timeout(COST_S):
            new = await _next_leader(client, old)
            leader_s = clock() - began
            left_over, replaced_at = await _follow(client, lost) if lost.left else ((), None)
    except TimeoutError:
        raise WaitTimedOut(
            f"the cluster had not recovered from the loss of {old.name} after {COST_S:g} s",
            hint="meshswarm cluster status",
        ) from None
    return Cost(
        lost=old.name,
        leader=new.name,
        term=new.term,
        leader_s=leader_s,
        replicas=len(lost.left) - len(left_over),
        replaced_s=None if replaced_at is None else replaced_at - began,
        waiting=tuple(sorted(map(_slot_name, waiting))),
        not_replaced=tuple(sorted(map(_slot_name, left_over))),
    )


async def _next_leader(client: Client, old: ManagerStatus) -> ManagerStatus:
    while True:
        leader = leader_of(await client.statuses(without=old.name))
        if leader is not None and leader.term > old.term:
            return leader
        await asyncio.sleep(POLL_S)


async def _follow(
    client: Client, recovery: UnreplacedTasks
) -> tuple[tuple[Task, ...], float | None]:
    """Wait until the recovery is over. Return the tasks that got no replacement, and the loop's
    time at the last replacement."""
    clock = asyncio.get_running_loop().time
    elected_at, replaced_at = clock(), None
    with suppress(TimeoutError):  # the remaining tasks have had their time
        async with asyncio.timeout(None) as limit, aclosing(client.watch()) as views:
            async for view in views:
                before, recovery = recovery, recovery.after(view)
                if len(recovery.left) < len(before.left):
                    replaced_at = clock()
                over_at = elected_at + recovery.patience_s(view)
                if over_at <= clock():
                    break
                limit.reschedule(over_at if math.isfinite(over_at) else None)
    return recovery.left, replaced_at


def tasks_bound_to(view: View, node_id: NodeId) -> tuple[Task, ...]:
    """Return the tasks in numbered slots that would wait for the node if it failed.

    Their volumes are there.
    """
    return tuple(task for task in _numbered_tasks(view, node_id) if _is_bound(view, task))


def _is_bound(view: View, task: Task) -> bool:
    service = view.services.get(task.service_id)
    if service is None or service.spec.on_lost_node is LostNode.EMPTY:
        return False
    # Unnamed volumes, which have the name of the slot here, keep no task on a lost node.
    return bool(set(held_by(view, task)) - {_slot_name(task)})


def _slot_name(task: Task) -> str:
    return f"{task.service_name}.{task.slot}"


def _numbered_tasks(view: View, node_id: NodeId) -> list[Task]:
    """Return the node's live tasks, except global ones: those have no other node to go to."""
    return [task for task in view.tasks_on(node_id) if task.is_live and task.slot]
