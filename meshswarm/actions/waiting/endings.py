"""Find out why a wait ends before its goal is reached, such as a paused or failed rollout. Pure."""

from meshswarm.actions.waiting.slots import Goal, is_step_done, slot_name
from meshswarm.control.services.dependencies import runs_to_its_end
from meshswarm.errors import Conflict, MeshswarmError, RolledBack
from meshswarm.model.job import RunPhase
from meshswarm.model.rollout import Rollout, RolloutPhase
from meshswarm.model.service import Service
from meshswarm.model.task import Task, TaskState
from meshswarm.store.handlers.files import is_as_asked
from meshswarm.store.view import View


def ending(view: View, goal: Goal) -> MeshswarmError | None:
    """Return the reason why waiting longer for this goal makes no sense, or None.

    A rollback is waited for first. If the rollback cannot complete, it is reported like any paused
    rollout.
    """
    for name in sorted(goal.whole):
        service = view.service_named(name)
        run = view.runs.get(service.id) if service else None
        if run is not None and run.phase is RunPhase.FAILED:
            return MeshswarmError(f"job {name} failed: {run.message}", hint=f"meshswarm why {name}")
        rollout = view.rollouts.get(service.id) if service else None
        if service is None or rollout is None or goal.any_revision:
            continue
        phase, said = rollout.phase, rollout.cause
        wanted = goal.specs.get(name, service.spec.task)
        if goal.is_step and is_step_done(rollout):
            continue  # this service is done, and the wait continues for others
        if phase.is_paused:
            return _paused(view, service, rollout)
        went_back = goal.is_restart and phase.goes_back
        if is_as_asked(wanted, service.spec.task) and not went_back:
            continue
        if phase is RolloutPhase.ROLLED_BACK:
            return RolledBack(f"{name} was rolled back: {said}", hint=_where_to_look(view, name))
        if not phase.goes_back:
            return Conflict(
                f"somebody else changed {name} meanwhile",
                hint=f"meshswarm service inspect {name}",
            )
    return None


def _paused(view: View, service: Service, rollout: Rollout) -> MeshswarmError:
    """Return the error for a paused rollout, with the commands that help."""
    name, goes_back = service.spec.name, rollout.phase.goes_back
    if rollout.has_failed and runs_to_its_end(view, service):
        hint = f"{_where_to_look(view, name)}; the next deploy runs it again"
        return MeshswarmError(f"{name} has not completed: {rollout.message}", hint=hint)
    way = f"the {'rollback' if goes_back else 'rollout'} of {name}"
    hint = f"meshswarm why {name}; then meshswarm service resume {name}"
    if not goes_back:
        hint += f", or meshswarm rollback {name}"
    return MeshswarmError(f"{way} is paused: {rollout.message}", hint=hint)


def blamed(view: View, name: str) -> Task | None:
    """Return the last failed task of the revision that is rolled out or was rolled back."""
    service = view.service_named(name)
    if service is None:
        return None
    rollout = view.rollouts.get(service.id)
    went_back = rollout is not None and rollout.phase.goes_back
    tried = (
        task
        for task in view.tasks_of(service.id)
        if task.status.state is TaskState.FAILED
        and (task.revision != service.revision) is went_back
    )
    return max(tried, key=lambda task: task.created_at_ms, default=None)


def _where_to_look(view: View, name: str) -> str:
    """Return the command that shows why the revision failed."""
    failed = blamed(view, name)
    if failed is None:
        return f"meshswarm ps {name}"
    return f"meshswarm logs {slot_name(view, failed)}"
