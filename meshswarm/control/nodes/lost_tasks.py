"""Give up the tasks of dead nodes, and move tasks off nodes that no longer suit them."""

from collections.abc import Iterable, Mapping, Set

from meshswarm.control.colocation.groups import (
    all_groups,
    groups_in,
    is_apart,
    rejected_tasks,
    tasks_in,
)
from meshswarm.control.nodes.drain import is_evacuated, meets_constraints
from meshswarm.control.nodes.liveness import Liveness, LivenessPolicy
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.beside import alone, is_left_behind, needed_by
from meshswarm.control.scheduling.nowhere import why_nowhere
from meshswarm.control.scheduling.priorities import priority_of
from meshswarm.control.scheduling.sidecars import is_cut_off
from meshswarm.control.services.fallback_spec import needs_more
from meshswarm.control.volumes.host_volumes import held_by
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import RestartCondition, Service, TaskSpec
from meshswarm.model.task import Reason, Task
from meshswarm.store.commands import AssignTask, CreateTask, LoseTask, MoveTasks, SetDesired
from meshswarm.store.lookups.volumes import running_spec
from meshswarm.store.view import Key, Table, View

# --- tasks of dead nodes --------------------------------------------------------------------------
# They are given up at once, or after the time for which their service waits.
#
# *Invariant:* if an agent stops a task when it loses all managers (`stop_after`), the task is given
# up only once that agent must have stopped it. So at most one task of its slot runs, as long as the
# agent works.
#
# *Invariant:* a task is given up only together with a successor that has a node, or for which other
# tasks are preempted. Otherwise the task stays as it is, and continues if its node returns.


CLOCKS_APART = 100
"""Two hosts' clocks drift apart by less than one part in this number."""


def give_up_tasks(
    state: PassState,
    dirty: frozenset[Key] | None,
    silent_ms: Mapping[NodeId, int],
    liveness: Liveness,
    policy: LivenessPolicy,
) -> None:
    """Give up the tasks of dead nodes whose time has come, as far as the change concerns them."""
    changed = None if dirty is None else dirty | state.changed
    places = _Places(state)
    nodes = _dead_nodes(state.view, changed)
    for node in nodes:
        for task in state.view.tasks_on(node.id):
            if task.status.state.is_terminal or _stays(state.view, task):
                continue
            if state.successors_first and task.network_task in state.replaced:
                continue
            left_ms = _left_ms(state.view, node, task, silent_ms.get(node.id, 0), liveness, policy)
            if left_ms > 0:
                state.wake(state.now_ms + left_ms)
                state.revisit.add((Table.TASKS, task.id))
                continue
            if state.commands_left <= len(state.replaced) + 1:  # each successor takes a command too
                state.wake(state.now_ms)
                state.revisit |= {(Table.NODES, dead.id) for dead in nodes}
                return
            must_go = places.must_go(task)
            if must_go or places.may_replace(task):
                state.do(LoseTask(task_id=task.id, message=why_lost(task, node.name)))
                state.replaced |= set() if must_go else {task.id}


def why_lost(task: Task, node_name: str) -> str:
    """Return the message of a task that is given up with its node."""
    volumes = ", and its unnamed volumes with it" if task.status.has_unnamed_volumes else ""
    return f"node {node_name} is down{volumes}"


def revisit_replaced(state: PassState) -> None:
    """Let the next pass give up tasks on dead nodes that this pass has told to stop or has
    replaced.

    No agent will confirm these stops, so the next pass must come at once. The same holds if this
    pass has stopped a task that had preempted others, or has placed a service that others need
    beside them: tasks of dead nodes may now fit there.
    """
    view = state.view
    dead = {node.id for node in view.nodes.values() if node.state is NodeState.DOWN}
    found: list[TaskId] = []
    placed: set[str] = set()
    for command in state.commands if dead else ():
        if isinstance(command, SetDesired):
            before = state.before.tasks.get(command.task_id)
            had_claim = before is not None and before.status.reason is Reason.WAITS_FOR_ROOM
            found += [command.task_id] if had_claim else []
            rows = [view.tasks[command.task_id]] if command.task_id in view.tasks else []
        elif isinstance(command, CreateTask | AssignTask):
            task = view.tasks[command.task_id]
            rows = state.slots_of(task.service_id).rows_of((task.slot,))
            placed.add(task.service_name)
        else:
            continue
        found += [
            row.id for row in rows if row.node_id in dead and not row.status.state.is_terminal
        ]
    for service in view.services.values() if placed else ():
        if not placed.isdisjoint(needed_by(view, service)):
            found += [x.id for x in view.tasks_of(service.id) if x.is_live and x.node_id in dead]
    if found:
        state.wake(state.now_ms)
        state.revisit |= {(Table.TASKS, task_id) for task_id in found}


def _stays(view: View, task: Task) -> bool:
    """Return whether the task waits for its node because its volumes are there."""
    return task.is_live and bool(held_by(view, task))


def borne_ms(spec: TaskSpec, policy: LivenessPolicy) -> int:
    """Return how long a node may be silent before a task with this spec is replaced."""
    lost_after_ms = max(policy.down_ms, round(1_000 * (spec.lost_after_s or 0)))
    if spec.stop_after_s is None:
        return lost_after_ms
    ended_ms = round(1_000 * (spec.stop_after_s + spec.stop_grace_period_s))
    return max(lost_after_ms, ended_ms + ended_ms // CLOCKS_APART + policy.fence_ms)


def _left_ms(
    view: View,
    node: Node,
    task: Task,
    silent_ms: int,
    liveness: Liveness,
    policy: LivenessPolicy,
) -> int:
    """Return how many milliseconds remain before the task is replaced."""
    spec = running_spec(view, task)
    if spec.stop_after_s is None:
        return borne_ms(spec, policy) - silent_ms
    # An earlier leader may have answered the agent later than this manager knows, so the silence
    # counts from this leader's election at the earliest. An agent that announced a restart counts
    # its own silence from the end of that restart.
    silent_ms = min(silent_ms, liveness.leading_ms)
    return borne_ms(spec, policy) + node.restart_ms - silent_ms


class _Places:
    """Tells which tasks of dead nodes may have a successor on another node.

    It asks the scheduler once for all tasks of a revision.
    """

    def __init__(self, state: PassState) -> None:
        self._state = state
        self._reachable: dict[ServiceId, frozenset[int]] = {}
        self._refusals: dict[tuple[ServiceId, int], str] = {}
        services = state.view.services.values()
        self._least = min((priority_of(state.view, service) for service in services), default=0)

    def must_go(self, task: Task) -> bool:
        """Return whether to give up the task even if nothing replaces it."""
        service = self._state.view.services.get(task.service_id)
        if service is None or not task.is_live or service.spec.mode.is_job:
            return True
        if task.network_task is not None:
            return is_cut_off(self._state.view, task)
        if service.spec.mode.is_global != (task.slot == 0) or self._is_outdated(service, task):
            return True
        return task.slot in self._reachable_slots(service.id)

    def may_replace(self, task: Task) -> bool:
        """Return whether a successor on another node may replace the task. That never holds for a
        global service, whose slots are the nodes."""
        service = self._state.view.services[task.service_id]
        spec = self._state.view.spec_of(task).task
        is_once = spec.restart.condition is RestartCondition.NONE
        if task.network_task is not None:
            return False  # it moves only with its main container
        if task.slot == 0 or is_once or not self._state.may_replace(task):
            return False
        if priority_of(self._state.view, service) > self._least:
            return True  # other tasks may be preempted
        return self._finds_node(service, task.revision)

    def _finds_node(self, service: Service, revision: int) -> bool:
        key = service.id, revision
        if key not in self._refusals:
            spec = self._state.view.revisions[service.id][revision].task
            self._refusals[key] = why_nowhere(self._state, spec, service.spec.name)
        return not self._refusals[key]

    def _is_outdated(self, service: Service, task: Task) -> bool:
        """Return whether a rollout replaces the task. The rollout must not wait for a dead node,
        unless it waits for capacity anyway."""
        rollout = self._state.view.rollouts.get(service.id)
        is_paused = rollout is not None and rollout.phase.is_paused
        if task.revision == service.revision or is_paused:
            return False
        has_grown = needs_more(service.spec.task, self._state.view.spec_of(task).task)
        return not (task.slot and has_grown) or self._finds_node(service, service.revision)

    def _reachable_slots(self, service_id: ServiceId) -> frozenset[int]:
        """Return the numbered slots that have a live task on a node that is not down."""
        if service_id not in self._reachable:
            view = self._state.view
            rows = (view.tasks[task_id] for task_id in view.tasks_by_service[service_id])
            self._reachable[service_id] = frozenset(
                row.slot
                for row in rows
                if row.slot
                and row.is_live
                and row.node_id is not None
                and view.nodes[row.node_id].state is not NodeState.DOWN
            )
        return self._reachable[service_id]


def _dead_nodes(view: View, changed: frozenset[Key] | None) -> list[Node]:
    """Return the nodes that are down and whose tasks the change may concern, by id."""
    touched = view.nodes if changed is None else _nodes_touched(view, changed)
    rows = (view.nodes.get(node_id) for node_id in sorted(touched))
    return [node for node in rows if node is not None and node.state is NodeState.DOWN]


def _nodes_touched(view: View, changed: frozenset[Key]) -> set[NodeId]:
    """Return the nodes whose tasks the change may concern.

    If the change may have freed resources on some node, that is every dead node.
    """
    found: set[NodeId] = set()
    services: set[ServiceId] = set()
    frees_capacity = False
    for table, key in changed:
        match table:
            case Table.NODES:
                found.add(NodeId(key))
                frees_capacity = True
            case Table.VOLUME_SETS:
                frees_capacity = True
            case Table.SERVICES | Table.ROLLOUTS:
                services.add(ServiceId(key))
            case Table.TASKS:
                task = view.tasks.get(TaskId(key))
                frees_capacity |= task is None or task.status.state.is_terminal
                if task is not None and task.node_id is not None:
                    found.add(task.node_id)
            case _:
                pass
    dead = (node.id for node in view.nodes.values() if node.state is NodeState.DOWN)
    return found | {
        node_id for node_id in dead if frees_capacity or _has_any(view, node_id, services)
    }


def _has_any(view: View, node_id: NodeId, services: Set[ServiceId]) -> bool:
    """Return whether a task of one of these services is on the node."""
    rows = view.tasks_by_node.get(node_id, ()) if services else ()
    return any(view.tasks[task_id].service_id in services for task_id in rows)


# --- misplaced tasks ------------------------------------------------------------------------------
# A node no longer suits a task after a change of labels, when the host shuts down or is unhealthy,
# or after a service that must run beside the task has moved. Such tasks leave like those of a
# drained node (`drain`). A job's task may finish where it is.


_OF_GROUPS = (Table.SERVICES, Table.JOBS, Table.NODES, Table.HELD_VOLUMES)
"""The tables that decide where a co-located group can run."""


def move_misfits(state: PassState, changed: frozenset[Key] | None) -> None:
    """Mark the misplaced tasks on the changed nodes (None: on all) for replacement elsewhere."""
    view = state.view
    nodes = (
        view.nodes if changed is None else (key for table, key in changed if table is Table.NODES)
    )
    mark_misfits_on(state, nodes)
    _follow_company(state, changed)
    _join_groups(state, changed)


def mark_misfits_on(state: PassState, nodes: Iterable[str]) -> None:
    """Mark the tasks on these nodes that the node itself does not suit."""
    view = state.view
    ids = (
        task_id for node in sorted(nodes) for task_id in view.tasks_by_node.get(NodeId(node), ())
    )
    if found := _misfits(view, (view.tasks[task_id] for task_id in ids)):
        state.do(MoveTasks(task_ids=tuple(sorted(found))))


def _misfits(view: View, tasks: Iterable[Task]) -> list[TaskId]:
    """Return the tasks that may leave and whose node is evacuated or fails their constraints."""
    fits: dict[tuple[ServiceId, int, NodeId | None], bool] = {}
    found: list[TaskId] = []
    for task in tasks:
        if _may_leave(view, task):
            alike = task.service_id, task.revision, task.node_id
            if alike not in fits:
                fits[alike] = meets_constraints(view, task)
            if not fits[alike] or is_evacuated(view, task):
                found.append(task.id)
    return found


def _follow_company(state: PassState, changed: frozenset[Key] | None) -> None:
    """Mark tasks for replacement if a service that they need beside them now runs elsewhere.

    `changed` names the tasks that may have moved (None: all).
    """
    view = state.view
    keys = (
        view.tasks if changed is None else (key for table, key in changed if table is Table.TASKS)
    )
    moved = {task.service_name for key in keys if (task := view.tasks.get(TaskId(key)))}
    if not moved:
        return
    for service_id in sorted(view.services):
        service = view.services[service_id]
        for name in needed_by(view, service):
            for task in alone(state.view, service, name) if name in moved else ():
                # One at a time, since a task that is to leave is no company for others.
                now = state.view.tasks[task.id]
                if _may_leave(state.view, now) and is_left_behind(state.view, now):
                    state.do(MoveTasks(task_ids=(task.id,)))


def _join_groups(state: PassState, changed: frozenset[Key] | None) -> None:
    """Mark tasks for replacement if the services that must run beside them cannot join them."""
    view = state.view
    is_of_groups = changed is None or any(table in _OF_GROUPS for table, _ in changed)
    if not is_of_groups and not _has_rejected_member(view, changed or ()):
        return
    tasks = (task for group in all_groups(view) for task in tasks_in(view, group))
    if found := sorted(
        t.id for t in tasks if _may_leave(view, t) and is_apart(view, t) and not held_by(view, t)
    ):
        state.do(MoveTasks(task_ids=tuple(found)))


def _has_rejected_member(view: View, changed: Iterable[Key]) -> bool:
    """Return whether a task has changed of a co-located service that some node has rejected."""
    groups = groups_in(view)
    keys = (key for table, key in changed if table is Table.TASKS) if groups else ()
    names = {task.service_name for key in keys if (task := view.tasks.get(TaskId(key)))}
    return any(name in groups and any(rejected_tasks(view, name)) for name in names)


def _may_leave(view: View, task: Task) -> bool:
    """Return whether the task can move to another node and is not marked yet."""
    if not task.is_live or task.leaves or not task.slot or task.network_task is not None:
        return False
    service = view.services.get(task.service_id)
    return service is not None and not service.spec.mode.is_job
