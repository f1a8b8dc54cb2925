"""Order the start, the update and the removal of services by their dependencies.

Only new work waits: a slot's first task, a job's new run, a rollout's next slots. The replacement
of a dead task never waits, so a dependency that fails later stops nothing. The state of a
dependency is read from that service's rows. `slot_steps` has the order after a move.
"""

from itertools import takewhile

from attrs import evolve, frozen

from meshswarm.control.pass_state import PassState
from meshswarm.control.services.restart import why_over
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.services.slots import Slot, is_halted, is_outdated
from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.job import RunPhase
from meshswarm.model.node import NodeState
from meshswarm.model.service import Condition, Dependency, RestartCondition, Service
from meshswarm.model.task import Health, Reason, Task, TaskState
from meshswarm.model.volume_group import TakeoverKind
from meshswarm.store.lookups.replacements import dependents_of
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.lookups.volume_groups import volume_group_of
from meshswarm.store.view import View

_WORDS = {
    Condition.STARTED: "has started",
    Condition.HEALTHY: "is healthy",
    Condition.COMPLETED: "has completed",
}


@frozen(kw_only=True)
class Unmet:
    """A dependency whose condition is not met."""

    message: str
    """The condition to wait for: `waits until shop_db is healthy: 0 of 1 slots so far`."""
    needs_user: bool = False
    """Whether the condition stays unmet until a user changes something."""
    needed: str = ""
    """The name of the service that does not meet the condition."""


def unmet(view: View, service: Service, *, for_rollout: bool = False) -> Unmet | None:
    """Return the first dependency that keeps the service waiting; None if there is none.

    A rollout waits until the other service's slots have its current revision. The first tasks of a
    service wait for that only while the other service is being rolled out.
    """
    for dependency in _awaited(view, service):
        found = _unmet(view, dependency, for_rollout)
        if found is not None:
            return evolve(found, needed=dependency.service)
    return None


def _awaited(view: View, service: Service) -> list[Dependency]:
    """Return the service's dependencies, and those of the migrations among them.

    A migration that completed long ago says nothing about a database that restarts now.
    """
    found = list(service.spec.depends_on)
    for dependency in found:  # the list grows
        if dependency.condition is Condition.COMPLETED and dependency.is_required:
            other = view.service_named(dependency.service)
            further = other.spec.depends_on if other is not None else ()
            found += [x for x in further if x not in found and x.service in view.service_ids]
    return found


def runs_to_its_end(view: View, service: Service) -> bool:
    """Return whether another service waits for this one to complete, as for a migration.

    A task of such a service has not succeeded while it runs.
    """
    name = service.spec.name
    return service.spec.task.restart.condition is not RestartCondition.ANY and any(
        dependency.service == name and dependency.condition is Condition.COMPLETED
        for service_id in view.dependents.get(name, ())
        for dependency in view.services[service_id].spec.depends_on
    )


def held_since_ms(view: View, service: Service, now_ms: int) -> int:
    """Return the time until which dependencies with a deadline of their own held up the rollout.

    Return `now_ms` if one still does, and 0 if none ever did.
    """
    latest = 0
    for dependency in _awaited(view, service):
        other = view.service_named(dependency.service)
        if other is None:
            continue
        rollout, run = view.rollouts.get(other.id), view.runs.get(other.id)
        if rollout is not None:
            latest = max(latest, now_ms if rollout.phase.is_active else rollout.since_ms)
        if run is not None and other.spec.active_deadline_s is not None:
            latest = max(latest, now_ms if run.ended_at_ms is None else run.ended_at_ms)
    return latest


def _unmet(view: View, dependency: Dependency, for_rollout: bool) -> Unmet | None:
    name, condition = dependency.service, dependency.condition
    until = f"waits until {name} {_WORDS[condition]}"
    other = view.service_named(name)
    if other is None:
        is_missed = dependency.is_required
        return Unmet(message=f"{until}: there is no such service") if is_missed else None
    run = view.runs.get(other.id)
    if run is not None and condition is Condition.COMPLETED:
        if run.phase is RunPhase.COMPLETE:
            return None
        has_failed = run.phase is RunPhase.FAILED
        if has_failed and not dependency.is_required:
            return None
        how = "has failed" if has_failed else "is running"
        return Unmet(
            message=f"{until}: it {how}, with {run.completed} slots complete",
            needs_user=has_failed,
        )
    slots = slots_wanted(view, other)
    reached = [slot for slot in slots if not _is_out_of_reach(view, slot)]
    missing = [slot for slot in reached if not _is_met(view, other, slot, condition, for_rollout)]
    if slots and not reached:
        missing = slots
    if not missing:
        return None
    if not dependency.is_required and any(_is_failing(view, other, slot) for slot in missing):
        return None
    rollout = view.rollouts.get(other.id)
    phase = rollout.phase if rollout and any(is_outdated(x, other) for x in missing) else None
    is_paused = for_rollout and phase is not None and phase.is_paused
    remark = f"; its rollout is paused: `meshswarm service resume {name}`" if is_paused else ""
    remark += ", in the version that is being rolled out" if phase and phase.is_active else ""
    return Unmet(
        message=f"{until}: {len(slots) - len(missing)} of {len(slots)} slots so far{remark}",
        needs_user=is_paused or any(_ended_for_good(view, other, slot) for slot in missing),
    )


def _is_out_of_reach(view: View, slot: Slot) -> bool:
    """Return whether nobody can tell when the slot will meet the condition.

    Its node is not ready, or no node takes its task. Such slots are waited for only if the service
    has no others.
    """
    if slot.node_id is not None:
        return view.nodes[slot.node_id].state is not NodeState.READY
    return slot.live is not None and slot.live.node_id is None


def _is_met(
    view: View, other: Service, slot: Slot, condition: Condition, for_rollout: bool
) -> bool:
    """Return whether the slot meets the condition."""
    rollout = view.rollouts.get(other.id)
    must_be_current = for_rollout or other.spec.mode.is_job
    must_be_current |= rollout is not None and rollout.phase.is_active
    since_stop = takewhile(lambda task: task.ending is not Reason.STOPPED, reversed(slot.tasks))
    tasks = [task for task in since_stop if not must_be_current or task.revision == other.revision]
    tasks = [task for task in tasks if not (task.is_live and _awaits_earlier_data(view, task))]
    match condition:
        case Condition.STARTED:
            return any(
                task.status.state is TaskState.COMPLETE
                or (task.is_live and task.status.state is TaskState.RUNNING)
                for task in tasks
            )
        case Condition.HEALTHY:
            return any(task.is_live and task.is_healthy for task in tasks)
        case Condition.COMPLETED:
            return any(task.status.state is TaskState.COMPLETE for task in tasks)


def _awaits_earlier_data(view: View, task: Task) -> bool:
    """Return whether the task runs only until its clients have stopped for a rollback of data."""
    row = volume_group_of(view, task)
    return bool(row and row.takeover and row.takeover.kind is TakeoverKind.RESTORE)


def _is_failing(view: View, other: Service, slot: Slot) -> bool:
    """Return whether the slot's task has failed, is unhealthy or finds no node.

    An optional dependency does not wait for such a slot.
    """
    task = slot.live
    if task is None:
        return slot.latest is not None and not is_halted(slot)
    return task.attempt > 0 or task.node_id is None or task.status.health is Health.UNHEALTHY


def _ended_for_good(view: View, other: Service, slot: Slot) -> bool:
    """Return whether the slot's last task has ended and nothing will replace it."""
    rollout = view.rollouts.get(other.id)
    if is_outdated(slot, other) and (rollout is None or not rollout.phase.is_paused):
        return False  # the slot is about to get the current revision
    return not slot.stopping and why_over(view, other, slot) is not None


# --- removal -------------------------------------------------------------------------------------


def is_still_needed(state: PassState, service_id: ServiceId, name: str) -> bool:
    """Return whether a removed service must keep running for now.

    That is so while another removed service depends on it and has not stopped.
    """
    view = state.view
    if state.leaving is None:
        state.leaving = _leaving(view)
    others = [
        other_service_id
        for other_service_id in state.leaving.get(name, ())
        if other_service_id != service_id
    ]
    for other in others:  # the list grows by the dependents of a completed migration
        for task in (view.tasks[task_id] for task_id in view.tasks_by_service.get(other, ())):
            if not task.status.state.is_terminal:
                return True
            further = state.leaving.get(task.service_name, ())
            others += [
                other_service_id
                for other_service_id in further
                if other_service_id not in (service_id, *others)
            ]
    return False


def has_stopping_dependents(view: View, service: Service) -> bool:
    """Return whether a stopped service that depends on this one has a task that may still run."""
    return any(
        not task.status.state.is_terminal
        for other in dependents_of(view, [service.spec.name])
        if is_stopped(view.services[other].spec)
        for task in view.tasks_of(other)
        if (node := view.nodes.get(task.node_id or NodeId(""))) and node.state is not NodeState.DOWN
    )


def _leaving(view: View) -> dict[str, list[ServiceId]]:
    """Return the removed services that still have tasks, by the names of their dependencies."""
    found: dict[str, list[ServiceId]] = {}
    for service_id in view.tasks_by_service:
        if service_id not in view.services:
            for name in _needed_by(view, service_id):
                found.setdefault(name, []).append(service_id)
    return found


def _needed_by(view: View, service_id: ServiceId) -> set[str]:
    """Return the names of the services on which a removed service depended."""
    numbered = view.revisions.get(service_id)
    revisions = numbered.values() if numbered is not None else ()
    return {needed.service for revision in revisions for needed in revision.depends_on}
