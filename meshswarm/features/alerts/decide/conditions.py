"""Turn problems into alerts, and say how long an alert outlasts its problem.

An alert ends only once its subject works again, not as soon as a repair begins.
"""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.control.rollouts.turns import began_ms
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.formats.text_codes import without_output
from meshswarm.model.alert import Alert, AlertKind, alert_key
from meshswarm.model.git import SyncOutcome
from meshswarm.model.job import RunPhase
from meshswarm.model.node import NodeState
from meshswarm.model.service import Service
from meshswarm.model.standby import CopyState
from meshswarm.model.task import DesiredState, Task
from meshswarm.reports.explain.slots import needs_nothing
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.folding import causes_of
from meshswarm.reports.problems.listing import problems_in
from meshswarm.reports.problems.problem import Problem
from meshswarm.store.handlers.alerts import MAX_TEXT
from meshswarm.store.lookups.backups import restores_under_way
from meshswarm.store.lookups.git import is_followed
from meshswarm.store.lookups.standby import groups_by_volume
from meshswarm.store.view import View

CALM_MS = 60_000
"""The least time that a task must run to end the alert of a crash loop."""

_SILENCED = (Code.ROLLOUT_FAILED, Code.CRASH_LOOP, Code.SERVICE_DOWN, Code.JOB_FAILED)
"""The problems that the alert of their cause replaces. The others need a person, or cost data."""


def troubles(view: View, now_ms: int) -> Iterator[Alert]:
    """Yield the stored alerts that last, and then the present ones, which replace them."""
    problems = problems_in(view, now_ms)
    by_key = {problem.key: problem for problem in problems}
    yield from (alert for alert in view.alerts.values() if _lasts(view, alert, now_ms))
    for problem in reversed(problems):  # the worst of a kind comes last
        if (alert := _alert_of(view, problem, now_ms)) is not None:
            causes = causes_of(problem, by_key) if problem.code in _SILENCED else ()
            cause = next(filter(None, (_alert_of(view, x, now_ms) for x in causes)), None)
            yield evolve(alert, cause=cause.key) if cause else alert


def _alert_of(view: View, problem: Problem, now_ms: int) -> Alert | None:
    """Return the problem's alert if it is due; else the stored one of its kind, if any."""
    if (kind := problem.code.alert) is None:
        return None
    if not problem.is_due:
        stored = view.alerts.get(alert_key(kind, problem.subject))
        return stored if problem.is_trouble else None
    return Alert(
        kind=kind,
        subject=problem.subject,
        message=_message(problem),
        since_ms=problem.since_ms or now_ms,
        occurrence=problem.occurrence,
        code=problem.code.label,
    )


def _message(problem: Problem) -> str:
    """Return the text without the output of tasks, with the remedies if there is a choice."""
    reason, *more = map(without_output, (problem.reason, *problem.more))
    problem = evolve(problem, reason=reason, more=tuple(more))
    message, joint = without_output(problem.text), ". You can "
    for remedy in problem.remedies if len(problem.remedies) > 1 else ():
        # A command that is cut off could do something else. Only `why` names the empty start.
        if remedy.kind != "empty" and len(longer := f"{message}{joint}{remedy}") <= MAX_TEXT:
            message, joint = longer, "; or "
    return message


def _lasts(view: View, alert: Alert, now_ms: int) -> bool:
    """Return whether the alert's subject has yet to show that it works again."""
    name = alert.subject
    if (service := view.service_named(name)) and _service_lasts(view, alert.kind, service, now_ms):
        return True
    node, row, stack = (
        view.node_named(name),
        groups_by_volume(view).get(name),
        view.git_stacks.get(name),
    )
    match alert.kind:
        case AlertKind.NODE_LOST if node:
            return node.state is not NodeState.READY
        case AlertKind.DISK_LOW | AlertKind.VOLUME_POOL_LOW if node:
            return node.state is NodeState.DOWN
        case AlertKind.STANDBY_MISSING | AlertKind.STANDBY_BEHIND if row:
            whole = sum(x.state is CopyState.WHOLE and not x.obstacle for x in row.standbys)
            return whole < row.policy.copies and len(view.servers()) > 1
        case AlertKind.DRILL_FAILED:
            return any(
                restore.is_drill and restore.title == name for restore in restores_under_way(view)
            )
        case AlertKind.COMMIT_FAILED if stack:
            return stack.outcome.is_open
        case AlertKind.COMMIT_WAITS if stack:
            is_pending = stack.outcome is SyncOutcome.PENDING
            return is_pending and is_followed(view, view.git_sources[stack.source])
    return False


def _service_lasts(view: View, kind: AlertKind, service: Service, now_ms: int) -> bool:
    rollout, run = view.rollouts.get(service.id), view.runs.get(service.id)
    match kind:
        case AlertKind.SERVICE_DOWN:
            return not all(needs_nothing(view, service, x) for x in slots_wanted(view, service))
        case AlertKind.CRASH_LOOP:
            return any(_is_young(task, now_ms) for task in view.tasks_of(service.id))
        case AlertKind.ROLLOUT_FAILED if rollout:
            return rollout.is_under_way
        case AlertKind.JOB_FAILED if run:
            return run.job_id is None and run.phase is not RunPhase.COMPLETE
    return False


def _is_young(task: Task, now_ms: int) -> bool:
    since_ms = max(began_ms(task, now_ms), task.not_before_ms)
    return task.desired <= DesiredState.RUNNING and now_ms - since_ms < CALM_MS
