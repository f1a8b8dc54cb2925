"""Run jobs on schedule: each scheduled run starts, is queued behind the present run, or is skipped.

Each decision is a command that names the scheduled time, and the store accepts one decision
for each time. So a change of leader neither repeats a run nor loses one. The job's row holds the
next scheduled time.
"""

from itertools import islice

from attrs import evolve

from meshswarm.control.jobs.runs import write_run
from meshswarm.control.pass_state import PassState
from meshswarm.formats.cron import BadSchedule, fires_after
from meshswarm.ids import JobId
from meshswarm.model.job import (
    Concurrency,
    FireVerdict,
    Job,
    MissedFires,
    Run,
    RunPhase,
    RunReason,
    Schedule,
)
from meshswarm.store.handlers.jobs import MAX_RUNS
from meshswarm.store.handlers.services import MAX_SERVICES
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.lookups.jobs import last_result
from meshswarm.store.topics.jobs import DecideFire, ForgetRun, PlanFire
from meshswarm.store.view import View

ON_TIME_MS = 60_000
"""How late a scheduled run may be before it counts as missed. A change of leader takes seconds."""

MAX_MISSED = 1_000
"""How many missed times a pass goes through to find the last one; the next pass continues there."""

HELD = "the restored cluster was on hold"

STOPPING_MS = 200
"""How often to check a job whose queued run waits until the present one has stopped."""


def fire_jobs(state: PassState) -> None:
    """Decide the scheduled run of every job that is due, and forget old runs."""
    for job_id in sorted(state.view.jobs):
        if state.is_full:
            state.wake(state.now_ms)
            return
        _forget_runs(state, job_id)
        if is_held(state.view):
            _end_scheduled_runs(state, job_id)
        else:
            _queue(state, job_id)
        _fire(state, job_id)


def next_fire_ms(job: Job) -> int | None:
    """Return the job's first scheduled time that is not decided yet; None if there is none."""
    schedule = job.spec.schedule
    if schedule is None or job.is_paused:
        return None
    try:
        return next(fires_after(schedule.cron, schedule.timezone, job.fired_until_ms), None)
    except BadSchedule:
        # The schedule was valid where the file was read, so this host does not know the time zone.
        return None


def _fire(state: PassState, job_id: JobId) -> None:
    """Decide the job's scheduled run that is due, and compute the time of the next one."""
    job = state.view.jobs[job_id]
    schedule = job.spec.schedule
    if schedule is None or job.is_paused:
        return
    if job.next_fire_ms is not None and job.next_fire_ms <= state.now_ms:
        scheduled_ms, is_last = _last_due(schedule, job, state.now_ms)
        verdict, message = _verdict(state, job, schedule, scheduled_ms)
        if not is_last:
            verdict, message = FireVerdict.SKIP, f"more than {MAX_MISSED} runs were missed"
        state.decide_fire(
            DecideFire(
                job_id=job_id,
                edition=job.edition,
                scheduled_ms=scheduled_ms,
                verdict=verdict,
                message=message,
            )
        )
        job = state.view.jobs[job_id]
    if job.next_fire_ms is None and not state.is_full:
        planned_ms = next_fire_ms(job)
        if planned_ms is not None:
            state.do(PlanFire(job_id=job_id, edition=job.edition, next_fire_ms=planned_ms))
            job = state.view.jobs[job_id]
    if job.next_fire_ms is not None:
        state.wake(max(job.next_fire_ms, state.now_ms))


def _last_due(schedule: Schedule, job: Job, now_ms: int) -> tuple[int, bool]:
    """Return the last scheduled time that is due, and whether the search reached the present.

    One run makes up for all missed runs.
    """
    assert job.next_fire_ms is not None, "a scheduled run is due"
    last_ms = job.next_fire_ms
    later = fires_after(schedule.cron, schedule.timezone, last_ms)
    for at_ms in islice(later, MAX_MISSED):
        if at_ms > now_ms:
            return last_ms, True
        last_ms = at_ms
    return last_ms, False


def _verdict(
    state: PassState, job: Job, schedule: Schedule, scheduled_ms: int
) -> tuple[FireVerdict, str]:
    """Return what happens to the scheduled run, and the reason if it is skipped."""
    if is_held(state.view):
        return FireVerdict.SKIP, HELD
    late_ms = state.now_ms - scheduled_ms
    limit_ms = _deadline_ms(schedule)
    if limit_ms is not None and late_ms > limit_ms:
        late = f"it would have started {late_ms / 1_000:.0f} s late"
        return FireVerdict.SKIP, f"{late}, and its limit is {limit_ms / 1_000:g} s"
    view = state.view
    active = active_runs(view, job.id)
    if len(view.services) >= MAX_SERVICES:
        return FireVerdict.SKIP, f"the cluster has {MAX_SERVICES} services, its limit"
    if not active:
        return FireVerdict.RUN, ""
    match schedule.concurrency:
        case Concurrency.ALLOW if len(active) < MAX_RUNS:
            return FireVerdict.RUN, ""
        case Concurrency.QUEUE | Concurrency.REPLACE:
            return FireVerdict.QUEUE, ""
        case _:
            names = ", ".join(str(run.number) for run in active[:3])
            return FireVerdict.SKIP, f"run {names} was still under way"


def _deadline_ms(schedule: Schedule) -> int | None:
    """Return how late the scheduled run may start; None if there is no limit."""
    if schedule.starting_deadline_s is not None:
        return round(schedule.starting_deadline_s * 1_000)
    return ON_TIME_MS if schedule.missed_fires is MissedFires.SKIP else None


def _queue(state: PassState, job_id: JobId) -> None:
    """Start the queued run if no run is under way; stop the present run if the queued one replaces
    it."""
    job = state.view.jobs[job_id]
    schedule = job.spec.schedule
    if job.queued_ms is None or schedule is None:
        return
    active = active_runs(state.view, job_id)
    if not active:
        state.decide_fire(
            DecideFire(
                job_id=job_id,
                edition=job.edition,
                scheduled_ms=job.queued_ms,
                verdict=FireVerdict.RUN,
            )
        )
        return
    state.wake(state.now_ms + STOPPING_MS)
    if schedule.concurrency is Concurrency.REPLACE:
        for run in active:
            if not run.phase.is_over:
                why = "the next scheduled run replaces it"
                _end(state, run, RunReason.REPLACED, why)


def _end_scheduled_runs(state: PassState, job_id: JobId) -> None:
    """End the runs that were under way in the backup. The original cluster has continued them."""
    for run in state.view.runs_of(job_id):
        if run.scheduled_ms and not run.phase.is_over:
            _end(state, run, RunReason.CANCELLED, HELD)


def _end(state: PassState, run: Run, reason: RunReason, message: str) -> None:
    write_run(state, evolve(run, phase=RunPhase.FAILED, reason=reason, message=message))


def active_runs(view: View, job_id: JobId) -> list[Run]:
    """Return the job's runs that are under way or still stopping."""
    return [run for run in view.runs_of(job_id) if not run.phase.is_over or _still_stops(view, run)]


def _is_waited_for(view: View, run: Run) -> bool:
    """Return whether a run that has not ended depends on the outcome of this one."""
    service = view.services[run.service_id]
    others = (
        view.runs.get(service_id) for service_id in view.dependents.get(service.spec.name, ())
    )
    return any(other is not None and not other.phase.is_over for other in others)


def _still_stops(view: View, run: Run) -> bool:
    ids = view.tasks_by_service.get(run.service_id, ())
    return any(not view.tasks[task_id].status.state.is_terminal for task_id in ids)


def _forget_runs(state: PassState, job_id: JobId) -> None:
    """Forget the oldest ended runs, except for as many complete and failed ones as the job
    keeps. Alerts need the last result, so that stays too while they have a receiver."""
    view, spec = state.view, state.view.jobs[job_id].spec
    needed = last_result(view, view.jobs[job_id]) if view.alert_receivers else None
    over = [run for run in view.runs_of(job_id) if run.phase.is_over]
    for phase, kept in (
        (RunPhase.COMPLETE, spec.keep_complete),
        (RunPhase.FAILED, spec.keep_failed),
    ):
        runs = [run for run in over if run.phase is phase]
        for run in runs[: max(0, len(runs) - kept)]:
            if run is not needed and not _still_stops(view, run) and not _is_waited_for(view, run):
                state.do(ForgetRun(service_id=run.service_id))
