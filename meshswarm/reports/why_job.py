"""Explain why a job does not run, or what went wrong: its schedule and its last run."""

from collections.abc import Iterator

from attrs import frozen

from meshswarm.control.jobs.fires import active_runs
from meshswarm.formats.wording import first_few, span
from meshswarm.model.job import Concurrency, Job, Run, RunPhase
from meshswarm.reports.why import WhyReport, why
from meshswarm.store.lookups.backups import RESUME, is_held
from meshswarm.store.view import View

MAX_NAMED = 3
"""How many runs a sentence names; it counts or omits the others."""


@frozen(kw_only=True)
class JobReport:
    """The state of a job in sentences, and a report on its last run."""

    job: str
    summary: tuple[str, ...]
    run: WhyReport | None
    """None if the job has not run, or if its runs are forgotten."""


def why_job(view: View, job: Job, now_ms: int) -> JobReport:
    """Return when and how the job runs, what keeps it from running, and how its last run went.

    The view needs the table of jobs and those that `why` needs.
    """
    runs = view.runs_of(job.id)
    service = view.services.get(runs[-1].service_id) if runs else None
    return JobReport(
        job=job.spec.name,
        summary=(*_schedule(view, job, now_ms), *_fires(view, job), *_runs(job, runs, now_ms)),
        run=None if service is None else why(view, service, now_ms),
    )


def _schedule(view: View, job: Job, now_ms: int) -> Iterator[str]:
    """Yield a sentence on what starts the job's runs."""
    name, schedule = job.spec.name, job.spec.schedule
    by_hand = f"`meshswarm job run {name}` runs it"
    if schedule is None:
        yield f"job {name} has no schedule; {by_hand}"
        return
    said = f"job {name} runs at `{schedule.cron}` in {schedule.timezone}"
    if job.is_paused:
        yield f"{said}, but is paused; `meshswarm job resume {name}` resumes its schedule"
    elif is_held(view):
        yield f"{said}, but this restored cluster is on hold; {RESUME}"
    elif job.next_fire_ms is None:
        yield f"{said}; no next time is known"
    else:
        yield f"{said}, next in {span(job.next_fire_ms - now_ms)}"


def _fires(view: View, job: Job) -> Iterator[str]:
    """Yield what happened to scheduled runs that did not start."""
    active = active_runs(view, job.id)
    if job.queued_ms is not None and active:
        ahead = ", ".join(str(run.number) for run in active[:MAX_NAMED])
        schedule = job.spec.schedule
        is_stopped = schedule is not None and schedule.concurrency is Concurrency.REPLACE
        what = "is stopped for it" if is_stopped else "is over"
        yield f"a scheduled run waits until run {ahead} {what}"
    if job.skipped:
        were = "was" if job.skipped == 1 else "were"
        said = f"{job.skipped} of its scheduled runs {were} skipped"
        yield f"{said}, the last one because {job.skip_message}"


def _runs(job: Job, runs: list[Run], now_ms: int) -> Iterator[str]:
    """Yield how the last run went, and which other runs are under way."""
    if not runs:
        kept = "no run of it is kept" if job.runs else "it has not run yet"
        yield kept
        return
    *earlier, last = runs
    beside = [str(run.number) for run in earlier if not run.phase.is_over]
    if beside:
        yield f"run {first_few(beside, MAX_NAMED)} is under way as well"
    since_ms = last.ended_at_ms if last.ended_at_ms is not None else last.started_at_ms
    passed = span(now_ms - since_ms)
    match last.phase:
        case RunPhase.RUNNING:
            yield f"run {last.number}, its last one, has been under way for {passed}"
        case RunPhase.COMPLETE:
            yield f"run {last.number}, its last one, was complete {passed} ago"
        case RunPhase.FAILED:
            yield f"run {last.number}, its last one, failed {passed} ago: {last.message}"
