"""Checks each committed entry against the rules that controllers must keep.

It compares only the rows before and after the entry, and knows nothing of how controllers decide.
"""

from collections import Counter
from collections.abc import Collection, Iterable

from attrs import define, evolve, field

from meshswarm.forecast.clock import Violation
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.job import RunPhase
from meshswarm.model.node import Availability, NodeState
from meshswarm.model.rollout import RolloutReason, UpdateOrder
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.task import Task
from meshswarm.store.view import Key, Table, View

GIVEN_UP = (RolloutReason.TASKS_FAILED, RolloutReason.NO_PROGRESS)
"""The reasons for which controllers roll a service back by themselves."""


@define(eq=False)
class ControlChecker:
    """Checks the committed entries of one cluster, in order."""

    _specs: dict[tuple[ServiceId, int], TaskSpec] = field(factory=dict)
    """The task spec of each revision, as first seen."""

    def entry(self, before: View, after: View, changed: frozenset[Key]) -> None:
        """Check a committed entry. Raise `Violation` if it breaks a rule."""
        touched: set[ServiceId] = set()
        for table, key in sorted(changed, key=lambda item: (item[0].value, item[1])):
            if table is Table.TASKS:
                old, new = before.tasks.get(TaskId(key)), after.tasks.get(TaskId(key))
                touched |= {task.service_id for task in (old, new) if task is not None}
                if old is not None and new is not None:
                    _goes_forward(old, new)
            elif table is Table.SERVICES:
                touched.add(ServiceId(key))
            elif table is Table.REVISIONS:
                self._keeps(after, key)
            elif table is Table.ROLLOUTS:
                self._restores(before, after, ServiceId(key))
        for service_id in sorted(touched):
            self._is_its_revision(after, service_id)
            _check_slots(after, service_id)
            _check_surge(before, after, service_id)

    # --- revisions ----------------------------------------------------------------------------

    def _keeps(self, after: View, key: str) -> None:
        """Check that the spec of a revision never changes."""
        owner, _, number = key.partition("/")
        numbered = after.revisions.get(ServiceId(owner))
        row = numbered.get(int(number)) if numbered else None
        if row is not None:
            known = self._specs.setdefault((row.service_id, row.number), row.task)
            if known != row.task:
                raise Violation(f"revision {number} of {owner} was {known}, and is now {row.task}")

    def _is_its_revision(self, after: View, service_id: ServiceId) -> None:
        """Check that a service's current task spec is that of its revision."""
        service = after.services.get(service_id)
        if service is None:
            return
        known = self._specs.get((service_id, service.revision))
        if known != service.spec.task:
            raise Violation(
                f"{service.spec.name} is at revision {service.revision}, which was {known}, "
                f"and asks for {service.spec.task}"
            )

    def _restores(self, before: View, after: View, service_id: ServiceId) -> None:
        """Check that an automatic rollback returns to the last stable revision."""
        old, new = before.rollouts.get(service_id), after.rollouts.get(service_id)
        if old is None or new is None or old.phase.goes_back or not new.phase.goes_back:
            return
        revision = after.services[service_id].revision
        if new.reason in GIVEN_UP and revision != old.stable_revision:
            raise Violation(
                f"{service_id} goes back to revision {revision}, stable was {old.stable_revision}"
            )

    def runs(self, task: Task, spec: TaskSpec) -> None:
        """Check the spec with which an agent prepares a task: it must be that of the task's
        revision, with the task's host name."""
        known = self._specs.get((task.service_id, task.revision))
        if known is not None and task.hostname:
            known = evolve(known, options={**known.options, "hostname": task.hostname})
        if known is not None and known != spec:
            raise Violation(f"{task.name} is prepared as {spec}, but its revision is {known}")


# --- tasks --------------------------------------------------------------------------------------


def _goes_forward(old: Task, new: Task) -> None:
    """Check that observed and desired states never go back, and that a placed task keeps its
    node."""
    if new.status.state < old.status.state or new.desired < old.desired:
        raise Violation(
            f"{new.name} goes back from {old.status.state.label} to {new.status.state.label}, "
            f"{old.desired.label} to {new.desired.label}"
        )
    is_result = new.node_id is None and new.status.state.is_terminal  # of a removed node
    if old.node_id is not None and new.node_id != old.node_id and not is_result:
        raise Violation(f"{new.name} moves from {old.node_id} to {new.node_id}")


def _places(tasks: Iterable[Task]) -> Counter[tuple[int, str]]:
    """Return the number of live tasks of each slot. For a global service each node is a slot.

    A task that only fetches its image does not count, since it cannot start.
    """
    live = (task for task in tasks if task.is_live and not task.is_ahead)
    return Counter((task.slot, "" if task.slot else task.node_id or "") for task in live)


def _check_slots(after: View, service_id: ServiceId) -> None:
    """Check that each slot has at most one live task.

    Two are allowed in a start-first update, and while a task moves to another node.
    """
    tasks = after.tasks_of(service_id)
    places = _places(tasks)
    may_be_two = starts_first(after, service_id) or _is_moving(after, service_id)
    # Such services move start-first, and the move may be committed after its reason is gone.
    may_be_two |= _lets_nothing_be_missing(after, service_id)
    most = 2 if may_be_two else 1
    if places and max(places.values()) > most:
        names = " ".join(task.name for task in tasks if task.is_live)
        raise Violation(f"too many live tasks in a slot at index {after.index}: {names}")


def _lets_nothing_be_missing(view: View, service_id: ServiceId) -> bool:
    service = view.services.get(service_id)
    return service is not None and service.spec.max_unavailable == 0


def _is_moving(view: View, service_id: ServiceId) -> bool:
    """Return whether a task of the service is to leave its node. It may be replaced start-first."""
    return any(task.is_live and leaves(view, task) for task in view.tasks_of(service_id))


def leaves(view: View, task: Task) -> bool:
    """Return whether the task is to leave its node: the node is drained, or the task is being
    moved."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    return task.leaves or (node is not None and node.availability is Availability.DRAIN)


def starts_first(view: View, service_id: ServiceId) -> bool:
    """Return whether the service is updated start-first, or is gone, so that nobody knows.

    Simulated users never change the update order of a service.
    """
    service = view.services.get(service_id)
    return service is None or service.spec.update.order is UpdateOrder.START_FIRST


def _check_surge(before: View, after: View, service_id: ServiceId) -> None:
    """Check that no entry creates tasks in more slots than wanted, or too many second tasks.

    After a user scales down, there may be too many for a while. Then none may be added.
    """
    service = after.services.get(service_id)
    if service is None:
        return
    old, new = _places(before.tasks_of(service_id)), _places(after.tasks_of(service_id))
    wanted, surge = _wanted(after, service), _surge(after, service)
    if len(new) > max(wanted, len(old)):
        raise Violation(
            f"{len(new)} slots of {service.spec.name} have tasks at index {after.index}, "
            f"but {wanted} are wanted: {dict(new)}"
        )
    pairs = sum(count > 1 for count in new.values())
    if pairs > max(surge, sum(count > 1 for count in old.values())):
        raise Violation(
            f"{pairs} slots of {service.spec.name} have two tasks at index {after.index}, "
            f"but only {surge} may"
        )


def _wanted(view: View, service: Service) -> int:
    if service.spec.mode.is_global:
        return len(view.nodes)
    return service.spec.replicas


def _surge(view: View, service: Service) -> int:
    """Return the number of slots that may have two tasks at the same time.

    Moves that began before a rollout don't count against the rollout's parallelism. Otherwise a
    stuck move could block the very revision that helps.
    """
    policies = service.spec.update, service.spec.rollback
    first = [policy for policy in policies if policy.order is UpdateOrder.START_FIRST]
    turns = max((policy.parallelism or 1_000_000 for policy in first), default=0)
    moves = max(policy.parallelism or 1_000_000 for policy in policies)
    # A move may be committed after its reason is gone.
    is_moving = _is_moving(view, service.id) or _lets_nothing_be_missing(view, service.id)
    return turns + (moves if is_moving else 0)


# --- when all is calm ---------------------------------------------------------------------------


def waits_for_node(view: View, task: Task, alive: Collection[NodeId]) -> bool:
    """Return whether a task stays on a dead node, because it belongs to a global service or its
    volume is there."""
    held = view.held_volumes.get(f"{task.service_name}.{task.slot}")
    has_data = held is not None and bool(view.spec_of(task).task.mounts)
    node_id = held.node_id if held is not None and task.node_id is None else task.node_id
    return node_id is not None and node_id not in alive and (task.slot == 0 or has_data)


def slot_faults(view: View, alive: Iterable[NodeId]) -> list[str]:
    """Return a sentence for each service that does not have one healthy task in each slot."""
    found: list[str] = []
    alive = frozenset(alive)
    nodes = [view.nodes[node] for node in sorted(alive) if node in view.nodes]
    by_node = {node.id: node.availability for node in nodes if node.state is NodeState.READY}
    for service in view.sorted_services():
        live = [task for task in view.tasks_of(service.id) if task.is_live]
        if service.spec.mode.is_job:
            found += _run_faults(view, service, live)
            continue
        waiting = [task for task in live if waits_for_node(view, task, alive)]
        live = [task for task in live if task not in waiting]
        wanted = service.spec.replicas - len(waiting)
        if service.spec.mode.is_global:
            wanted = sum(what is Availability.ACTIVE for what in by_node.values())
            # A paused node keeps its tasks and gets no new ones.
            live = [
                task
                for task in live
                if task.node_id
                and by_node.get(task.node_id) is not Availability.PAUSE
                and not _stays_drained(view, task.node_id)
            ]
        rollout = view.rollouts.get(service.id)
        is_held = _waits_for_a_user(view, service)
        if rollout is not None and rollout.phase.is_active and not is_held:
            found.append(f"{service.spec.name} is {rollout.phase.value}")
        # A rollout that is paused or waits for a user leaves old tasks as they are.
        any_revision = is_held or (rollout is not None and rollout.phase.is_paused)
        good = [
            task
            for task in live
            if task.is_healthy and (any_revision or task.revision == service.revision)
        ]
        places = {(task.slot, None if task.slot else task.node_id) for task in good}
        if is_held and len(live) == len(good) == len(places) <= wanted:
            continue
        if not len(live) == len(good) == len(places) == wanted:
            found.append(
                f"{service.spec.name}: {len(good)} good of {len(live)} tasks, wanted {wanted}"
            )
    return found


def _stays_drained(view: View, node_id: NodeId) -> bool:
    """Return whether tasks stay on this drained node for ever.

    That happens without a deadline, if a task may neither be missing nor run twice. Tasks of global
    services leave the node last, so they stay too.
    """
    node = view.nodes[node_id]
    if node.availability is not Availability.DRAIN or node.drain_by_ms:
        return False
    for task in view.tasks_on(node_id):
        service = view.services.get(task.service_id)
        if service is None or not task.is_live or view.spec_of(task).task.stop_after_s is None:
            continue
        if 0 in (service.spec.max_unavailable, service.spec.max_unavailable_percent):
            return True
    return False


def _waits_for_a_user(view: View, service: Service) -> bool:
    """Return whether a dependency of the service needs a user: it is gone, failed, or its rollout
    is paused.

    New tasks wait for such a dependency, and a rollout waits until its progress deadline.
    """
    for dependency in service.spec.depends_on:
        other = view.service_named(dependency.service)
        if other is None:
            return True
        run, rollout = view.runs.get(other.id), view.rollouts.get(other.id)
        if run is not None and run.phase is RunPhase.FAILED:
            return True
        if rollout is not None and rollout.phase.is_paused:
            return True
        if _waits_for_a_user(view, other):
            return True
    return False


def _run_faults(view: View, service: Service, live: list[Task]) -> list[str]:
    """Return a sentence if a job has not ended, unless a paused node or a dependency holds it
    up."""
    nodes = view.nodes.values()
    is_held = service.spec.mode.is_global and any(
        node.availability is Availability.PAUSE for node in nodes
    )
    is_held |= _waits_for_a_user(view, service)
    if view.runs[service.id].phase.is_over or (is_held and not live):
        return []
    return [f"the job {service.spec.name} has not ended"]
