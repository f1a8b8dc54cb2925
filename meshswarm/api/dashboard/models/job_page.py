"""The page of one job: its last and next run, its buttons, and the runs that are kept."""

from collections.abc import Iterator, Sequence

from attrs import frozen

from meshswarm.api.dashboard.buttons import Button, idle_job_buttons, job_buttons
from meshswarm.api.dashboard.models.hosts import about_quorum
from meshswarm.api.dashboard.models.problems import about_folds
from meshswarm.api.dashboard.models.service_page import Fact
from meshswarm.api.dashboard.models.services import ServiceState, image_of
from meshswarm.api.dashboard.models.survey import Scene
from meshswarm.api.dashboard.models.words import Sentence, next_run
from meshswarm.model.job import Job, Run
from meshswarm.reports.problems.folding import folded
from meshswarm.reports.wording import Tone

MAX_RUNS = 50
"""The runs that are listed, the latest first."""


@frozen(kw_only=True)
class JobPage:
    """The content of a job's page."""

    says: Sequence[Sentence]
    buttons: Sequence[Button]
    runs: Sequence[tuple[Run, ServiceState]]
    facts: Sequence[Fact]


def job_page(scene: Scene, name: str) -> JobPage | None:
    """Return the page of the job with this name; None if there is no such job."""
    view, states = scene.survey.view, scene.survey.states
    job = view.job_named(name)
    if job is None:
        return None
    runs = [(run, states[run.service_id]) for run in view.runs_of(job.id)[::-1][:MAX_RUNS]]
    last = runs[0][1] if runs and runs[0][0].number == job.runs else None
    return JobPage(
        says=about_quorum(scene.quorum) or [*_says(scene, job, last)],
        buttons=job_buttons(view, last.service) if last else idle_job_buttons(job),
        runs=runs,
        facts=[fact for fact in _facts(job) if fact.values],
    )


def _says(scene: Scene, job: Job, last: ServiceState | None) -> Iterator[Sentence]:
    name = job.spec.name
    if own := [x for x in scene.problems if x.subject == name and x.code.check == "jobs"]:
        yield from about_folds(scene.survey.view, folded(own), next_run(job))
    elif last is None:
        lead = f"The last run of {name} is not kept." if job.runs else f"{name} has not run yet."
        yield Sentence(Tone.OK, (lead,), next_run(job))
    else:
        yield Sentence(Tone.OK, (f"Run {job.runs} of {name} is {last.detail}.",), next_run(job))
    if job.skipped:
        yield Sentence(
            Tone.OK, (), f"Skipped runs: {job.skipped:,}, the last one because {job.skip_message}."
        )


def _facts(job: Job) -> Iterator[Fact]:
    service, schedule = job.spec.service, job.spec.schedule
    task = service.task
    yield Fact("Image" if task.image else "Command", [image_of(task)], is_code=True)
    if schedule:
        yield Fact("Schedule", [schedule.cron], is_code=True)
        yield Fact("Time zone", [schedule.timezone])
        yield Fact("Overlap", [schedule.concurrency.value])
    yield Fact("Networks", [use.name for use in task.networks])
    yield Fact("Volumes", [mount.target for mount in task.mounts], is_code=True)
    yield Fact("Placement", [str(constraint) for constraint in task.constraints], is_code=True)
    yield Fact("Needs", [dependency.service for dependency in service.depends_on])
