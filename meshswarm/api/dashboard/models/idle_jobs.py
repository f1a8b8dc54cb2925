"""The overview's list of jobs: each with its last run, or idle if it has no run to show."""

from collections.abc import Sequence

from attrs import frozen

from meshswarm.api.dashboard.buttons import Button
from meshswarm.api.dashboard.models.services import ServiceState
from meshswarm.api.dashboard.models.survey import Survey
from meshswarm.api.dashboard.state_buttons import idle_job_buttons, job_buttons
from meshswarm.model.job import Job


@frozen(kw_only=True)
class IdleJob:
    """A row of the overview's list of jobs."""

    name: str
    stack: str | None
    detail: str
    buttons: Sequence[Button]
    last: ServiceState | None = None
    """The last run, if it is kept."""


def idle_jobs(survey: Survey) -> list[Job]:
    """Return the jobs of which the survey lists no run, by name."""
    return [job for job in all_jobs(survey) if job.id not in survey.last_runs]


def all_jobs(survey: Survey) -> list[Job]:
    """Return the jobs: those in trouble first, then by name."""
    failing, jobs = survey.failing_jobs, survey.view.jobs.values()
    return sorted(jobs, key=lambda job: (job.spec.name not in failing, job.spec.name))


def row_of(job: Job, survey: Survey | None = None) -> IdleJob:
    """Return what the overview says of the job and, with a survey, of its last run."""
    parts = ["Its last run is not kept" if job.runs else "Has not run yet"]
    last, buttons = None, idle_job_buttons(job)
    if survey is not None and (last := survey.last_runs.get(job.id)):
        parts = [] if last.cause else [f"Run {job.runs} is {last.detail}"]
        buttons = job_buttons(survey.view, last.service)
    if schedule := job.spec.schedule:
        state = "paused" if job.is_paused else "scheduled"
        parts.append(f"{state}: `{schedule.cron}` in {schedule.timezone}")
    return IdleJob(
        name=job.spec.name,
        stack=job.spec.stack,
        detail="; ".join(parts),
        buttons=buttons,
        last=last,
    )
