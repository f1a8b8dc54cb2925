"""Carry out commands about jobs: change, run and pause them, and decide their scheduled runs.

Each run of a job is a service named `JOB-NUMBER`, with a row in the table of runs. Its id is
computed from the job and the scheduled time, so one time cannot start two runs.
"""

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.ids import JobId, ServiceId, Version, digest_id
from meshswarm.model.job import FireVerdict, Job, JobSpec, Run, Trigger, cron_job_of, is_cron_job
from meshswarm.model.service import Condition, Dependency, Service, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.store.handlers import files
from meshswarm.store.outcome import Effects
from meshswarm.store.revisions import put_revision
from meshswarm.store.topics.jobs import DecideFire, ForgetRun, PauseJob, PlanFire, ResumeJob, RunJob
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import View

MAX_JOBS = 10_000
"""How many jobs the cluster may have. Further ones are refused."""

MAX_RUNS = 100
"""How many runs of one job may be under way. Further ones are refused, or skipped if scheduled."""

MAX_KEPT = 1_000
"""How many successful runs, and how many failed ones, a job may keep."""

MAX_MESSAGE = 1_000
"""The longest reason for a skipped run, in characters. Longer ones are cut."""


# --- users ------------------------------------------------------------------------------------


def put_jobs(transaction: Transaction, spec: StackSpec) -> list[tuple[str, str]]:
    """Create, change and delete jobs so that the stack has exactly these. Returns the effect on
    each."""
    names = {job.name for job in spec.jobs}
    if len(names) != len(spec.jobs):
        raise Invalid(f"stack {spec.name} names a job twice")
    effects: list[tuple[str, str]] = []
    for job in jobs_of(transaction.view, spec.name):
        if job.spec.name not in names:
            drop_job(transaction, job)
            effects.append((job.spec.name, "removed"))
    return effects + [(job.name, put_job(transaction, spec.name, job)) for job in spec.jobs]


def jobs_of(view: View, stack: str) -> list[Job]:
    """Return the stack's jobs by name."""
    return [job for job in view.sorted_jobs() if job.spec.stack == stack]


def drop_job(transaction: Transaction, job: Job) -> None:
    """Delete a job and all its runs."""
    for run in transaction.view.runs_of(job.id):
        transaction.drop_service(transaction.view.services[run.service_id])
    transaction.drop_job(job.id)


def run_job(transaction: Transaction, command: RunJob) -> Effects:
    """Start a run by hand, after a run of each job that this one depends on."""
    job = _job(transaction, command.job_id)
    if not job.spec.is_manual:
        raise Invalid(
            f"job {job.spec.name} is not to be run by hand",
            hint="its file says `triggers: {manual: false}`",
        )
    names = _start(transaction, job, Trigger.MANUAL, None, ())
    return tuple((name, "started") for name in names)


def pause_job(transaction: Transaction, command: PauseJob) -> Effects:
    """Stop the schedule, and drop a scheduled run that waits in the queue."""
    job = _scheduled(transaction, command.job_id)
    if job.is_paused:
        return ((job.spec.name, "unchanged"),)
    _renew(transaction, evolve(job, is_paused=True))
    return ((job.spec.name, "paused"),)


def resume_job(transaction: Transaction, command: ResumeJob) -> Effects:
    """Restart the schedule from now on. Missed runs are not made up for."""
    job = _scheduled(transaction, command.job_id)
    if not job.is_paused:
        return ((job.spec.name, "unchanged"),)
    _renew(transaction, evolve(job, is_paused=False))
    return ((job.spec.name, "resumed"),)


# --- controllers ------------------------------------------------------------------------------


def plan_fire(transaction: Transaction, command: PlanFire) -> Effects:
    """Record the time of the job's next scheduled run."""
    job = _edition(transaction, command.job_id, command.edition)
    transaction.put_job(evolve(job, next_fire_ms=command.next_fire_ms))
    return ()


def decide_fire(transaction: Transaction, command: DecideFire) -> Effects:
    """Start, queue or skip a scheduled run."""
    job = _edition(transaction, command.job_id, command.edition)
    fire_ms = command.scheduled_ms
    is_queued = job.queued_ms == fire_ms
    if fire_ms <= job.fired_until_ms and not is_queued:
        raise Conflict(f"the run of {job.spec.name} at {fire_ms} is decided already")
    job = evolve(
        job,
        fired_until_ms=max(fire_ms, job.fired_until_ms),
        next_fire_ms=job.next_fire_ms if is_queued else None,
        queued_ms=None if is_queued else job.queued_ms,
    )
    match command.verdict:
        case FireVerdict.RUN:
            transaction.put_job(job)
            _start(transaction, job, Trigger.SCHEDULE, fire_ms, ())
        case FireVerdict.QUEUE:
            transaction.put_job(evolve(job, queued_ms=fire_ms))
        case FireVerdict.SKIP:
            message = command.message[:MAX_MESSAGE]
            transaction.put_job(evolve(job, skipped=job.skipped + 1, skip_message=message))
    return ((job.spec.name, command.verdict.value),)


def forget_run(transaction: Transaction, command: ForgetRun) -> Effects:
    """Delete a job's run that has ended."""
    run = transaction.view.runs.get(command.service_id)
    if run is None or run.job_id is None:
        raise NotFound(f"{command.service_id} is no run of a job")
    if not run.phase.is_over:
        raise Conflict(f"the run {command.service_id} is still {run.phase.value}")
    transaction.drop_service(transaction.view.services[command.service_id])
    return ()


# --- parts ------------------------------------------------------------------------------------


def put_job(transaction: Transaction, stack: str | None, spec: JobSpec) -> str:
    """Create or change one job of this stack. Returns a word for the effect."""
    view = transaction.view
    if spec.stack != stack:
        raise Invalid(f"stack {stack} holds a job of another stack: {spec.name}")
    if not spec.service.mode.is_job:
        raise Invalid(f"job {spec.name} is to run as {spec.service.mode.value}, which has no end")
    if max(spec.keep_complete, spec.keep_failed) > MAX_KEPT:
        raise Invalid(f"job {spec.name} keeps more than {MAX_KEPT} runs")
    present = view.job_named(spec.name)
    if present is None:
        if len(view.jobs) >= MAX_JOBS:
            raise Invalid(f"the cluster has {MAX_JOBS} jobs, its limit")
        ours = min(view.nodes, default="")
        job = Job(
            id=JobId(digest_id("job", spec.name, view.index, ours)),
            spec=spec,
            fired_until_ms=view.clock_ms,
            created_at_ms=view.clock_ms,
            updated_at_ms=view.clock_ms,
        )
        transaction.put_job(job)
        return "created"
    if present.spec.stack != stack:
        raise Conflict(f"job {spec.name} belongs to {present.spec.stack or 'no stack'}")
    if present.spec == spec:
        return "unchanged"
    if present.spec.schedule == spec.schedule:
        changed = evolve(present, spec=spec, updated_at_ms=view.clock_ms)
        transaction.put_job(evolve(changed, edition=present.edition + 1))
    else:
        _renew(transaction, evolve(present, spec=spec))
    return "updated"


def _renew(transaction: Transaction, job: Job) -> None:
    """Write the job, with its schedule starting now."""
    now_ms = transaction.view.clock_ms
    transaction.put_job(
        evolve(
            job,
            edition=job.edition + 1,
            fired_until_ms=max(now_ms, job.fired_until_ms),
            next_fire_ms=None,
            queued_ms=None,
            updated_at_ms=now_ms,
        )
    )


def _start(
    transaction: Transaction,
    job: Job,
    trigger: Trigger,
    scheduled_ms: int | None,
    way: tuple[JobId, ...],
) -> list[str]:
    """Start a run of the job, after runs of the jobs that it depends on. Returns the names of all
    runs.

    `way` has the jobs whose runs wait for this one, to find circular dependencies.
    """
    if job.id in way:
        raise Invalid(f"job {job.spec.name} depends on itself")
    started: list[str] = []
    depends_on: list[Dependency] = []
    for dependency in job.spec.service.depends_on:
        other = transaction.view.job_named(dependency.service)
        if other is not None:
            begun = _start(transaction, other, Trigger.DEPENDENCY, None, (*way, job.id))
            started += begun
            dependency = evolve(dependency, service=begun[-1], condition=Condition.COMPLETED)
        depends_on.append(dependency)
    job = transaction.view.jobs[job.id]
    view = transaction.view
    if sum(not run.phase.is_over for run in view.runs_of(job.id)) >= MAX_RUNS:
        raise Conflict(
            f"job {job.spec.name} has {MAX_RUNS} runs under way, its limit",
            hint=f"meshswarm job history {job.spec.name}",
        )
    number = job.runs + 1
    while f"{job.spec.name}-{number}" in view.service_ids:
        number += 1
    name = f"{job.spec.name}-{number}"
    spec = evolve(job.spec.service, name=name, stack=job.spec.stack, depends_on=tuple(depends_on))
    service_id = ServiceId(digest_id("run", job.id, f"fire {scheduled_ms}"))
    # A scheduled time comes again after the cluster's time was set back.
    if scheduled_ms is None or service_id in view.services:
        service_id = ServiceId(digest_id("run", job.id, f"number {number}"))
    if service_id in view.services:
        raise Conflict(f"the run {name} has begun already")
    transaction.put_job(evolve(job, runs=number))
    transaction.put_service(
        Service(
            id=service_id,
            spec=files.pinned(view, spec, None),
            revision=1,
            version=Version(view.index),
            created_at_ms=view.clock_ms,
            updated_at_ms=view.clock_ms,
        )
    )
    transaction.put_run(
        Run(
            service_id=service_id,
            started_at_ms=view.clock_ms,
            trigger=trigger,
            job_id=job.id,
            number=number,
            scheduled_ms=scheduled_ms,
        )
    )
    put_revision(transaction, service_id, 1)
    return [*started, name]


def _scheduled(transaction: Transaction, job_id: JobId) -> Job:
    job = _job(transaction, job_id)
    if job.spec.schedule is None:
        raise Invalid(
            f"job {job.spec.name} has no schedule", hint=f"meshswarm job run {job.spec.name}"
        )
    return job


def _edition(transaction: Transaction, job_id: JobId, edition: int) -> Job:
    job = _job(transaction, job_id)
    if job.edition != edition:
        raise Conflict(f"job {job.spec.name} is at edition {job.edition}, not {edition}")
    return job


def _job(transaction: Transaction, job_id: JobId) -> Job:
    job = transaction.view.jobs.get(job_id)
    if job is None:
        raise NotFound(f"there is no job {job_id!r}", hint="meshswarm job ls")
    return job


# --- services with the labels of swarm-cronjob ----------------------------------------------------
# Such a service gets a job of the same name. The service stays, so that the clients of Docker's API
# that posted it can inspect, update and remove it.


def job_beside(view: View, service: Service | None) -> Job | None:
    """Return the job that runs this service on its schedule; None for other services."""
    if service is None or service.id not in view.posted_services or not is_cron_job(service.spec):
        return None
    job = view.job_named(service.spec.name)
    return job if job is not None and job.spec.stack == service.spec.stack else None


def follow(transaction: Transaction, before: Service | None, spec: ServiceSpec | None) -> None:
    """Create, change or delete the job of a service that gets this spec, or is removed."""
    if spec is not None and is_cron_job(spec):
        put_job(transaction, spec.stack, cron_job_of(spec))
    elif (job := job_beside(transaction.view, before)) is not None:
        drop_job(transaction, job)
