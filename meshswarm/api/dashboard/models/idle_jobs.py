"""The jobs that have no run among the services: they never ran, or their last run is not kept."""

from collections.abc import Sequence

from attrs import frozen

from meshswarm.api.dashboard.buttons import Button
from meshswarm.api.dashboard.models.survey import Survey
from meshswarm.api.dashboard.state_buttons import idle_job_buttons
from meshswarm.model.job import Job


@frozen(kw_only=True)
class IdleJob:
    """A row of the overview's list of jobs."""

    name: str
    stack: str | None
    detail: str
    buttons: Sequence[Button]


def idle_jobs(survey: Survey) -> list[Job]:
    """Return the jobs of which the survey lists no run, by name."""
    view = survey.view
    runs = (view.runs.get(state.service.id) for state in survey.listed) if view.jobs else ()
    shown = {run.job_id for run in runs if run is not None}
    idle = (job for job in view.jobs.values() if job.id not in shown)
    return sorted(idle, key=lambda job: job.spec.name)


def row_of(job: Job) -> IdleJob:
    """Return what the overview says of the job."""
    parts = ["Its last run is not kept" if job.runs else "Has not run yet"]
    if schedule := job.spec.schedule:
        state = "paused" if job.is_paused else "scheduled"
        parts.append(f"{state}: `{schedule.cron}` in {schedule.timezone}")
    return IdleJob(
        name=job.spec.name,
        stack=job.spec.stack,
        detail="; ".join(parts),
        buttons=idle_job_buttons(job),
    )
