"""Define jobs, whose tasks run to their end, by hand or on a schedule, and the runs of each job."""

import re
from enum import Enum

from attrs import evolve, field, frozen
from attrs.validators import ge, gt, optional

from meshswarm.errors import Invalid
from meshswarm.ids import JobId, ServiceId, Version
from meshswarm.model.service import Mode, RestartCondition, ServiceSpec
lazy from meshswarm.formats import cron


class Concurrency(Enum):
    """The rule for a scheduled run that is due while an earlier run is under way."""

    FORBID = "forbid"
    """The scheduled run is skipped."""
    QUEUE = "queue"
    """One run follows when the present one has ended, however many were due meanwhile."""
    ALLOW = "allow"
    """The new run starts beside the present one."""
    REPLACE = "replace"
    """The present run is stopped, and then the new one starts."""


class MissedFires(Enum):
    """The rule for scheduled runs that came due while the cluster had no leader."""

    ONE = "one"
    """One run makes up for all of them."""
    SKIP = "skip"


@frozen(kw_only=True)
class Schedule:
    """When a job runs automatically."""

    cron: str
    """A cron expression: minute, hour, day of the month, month, day of the week."""
    timezone: str = "UTC"
    """The time zone's IANA name."""
    concurrency: Concurrency = Concurrency.FORBID
    missed_fires: MissedFires = MissedFires.ONE
    starting_deadline_s: float | None = field(default=None, validator=optional(gt(0)))
    """How late a scheduled run may start; a later one is skipped. None: no limit, or one minute if
    missed runs are skipped."""


@frozen(kw_only=True)
class JobSpec:
    """A job as its user wants it."""

    name: str
    """The full name, unique among jobs: `STACK_JOB`."""
    stack: str | None = None
    service: ServiceSpec
    """The service that each run creates, in a job's mode. The run's number is added to its name."""
    schedule: Schedule | None = None
    is_manual: bool = True
    """Whether users may start runs by hand."""
    keep_complete: int = field(default=3, validator=ge(0))
    """How many completed runs are kept for users to see."""
    keep_failed: int = field(default=3, validator=ge(0))
    """How many failed runs are kept for users to see."""


@frozen(kw_only=True)
class Job:
    """A job in the store. Users write `spec` and `is_paused`, controllers write the rest."""

    id: JobId
    spec: JobSpec
    edition: int = 1
    """Grows by one with each change by a user. The store refuses runs that were decided on an
    older edition."""
    is_paused: bool = False
    runs: int = 0
    """How many runs the job has had, which is the last run's number."""
    fired_until_ms: int
    """All scheduled runs up to this instant are decided."""
    next_fire_ms: int | None = None
    """The time of the next scheduled run; None if it is not computed yet, or if there is none."""
    queued_ms: int | None = None
    """The scheduled time of the run that waits for the present run to end."""
    skipped: int = 0
    """How many scheduled runs were skipped."""
    skip_message: str = ""
    """Why the last of them was skipped."""
    version: Version = Version(0)
    created_at_ms: int = 0
    updated_at_ms: int = 0


class FireVerdict(Enum):
    """The decision about a scheduled run."""

    RUN = "run"
    QUEUE = "queue"
    SKIP = "skip"


class Trigger(Enum):
    """The cause of a run."""

    DEPLOY = "deploy"
    """A user deployed, scaled or restarted a service in a job's mode."""
    SCHEDULE = "schedule"
    MANUAL = "manual"
    DEPENDENCY = "dependency"
    """A run of another job depends on this job."""


class RunPhase(Enum):
    """The phase of a run."""

    RUNNING = "running"
    COMPLETE = "complete"
    FAILED = "failed"

    @property
    def is_over(self) -> bool:
        """Return whether the run has ended and starts no more tasks."""
        return self is not RunPhase.RUNNING


class RunReason(Enum):
    """Why a run is in its phase, for programs; `Run.message` is for people."""

    NONE = ""
    DONE = "done"
    TASKS_FAILED = "tasks_failed"
    DEADLINE = "deadline"
    """The run's active deadline passed before all its tasks had completed."""
    REPLACED = "replaced"
    """The next scheduled run was due, and replaces this one."""
    CANCELLED = "cancelled"
    """A user stopped the run."""
    DEPENDENCY = "dependency"
    """A service that the run depends on will never reach the required condition."""
    BACKUP_FAILED = "backup_failed"
    """The run could not back up its volume."""


@frozen(kw_only=True)
class Run:
    """The latest run of a service whose mode is that of a job.

    Users' commands start the run. Controllers write its progress, and name the `edition` on which
    they decided.
    """

    service_id: ServiceId
    edition: int = 1
    """Grows by one whenever the run starts again. Decisions on an older edition no longer count."""
    phase: RunPhase = RunPhase.RUNNING
    reason: RunReason = RunReason.NONE
    message: str = ""
    """One sentence for people; at most 1,000 characters."""
    started_at_ms: int
    """Log time from which the active deadline counts."""
    ended_at_ms: int | None = None
    completed: int = 0
    """How many slots had completed at the last look."""
    failed: int = 0
    """How many slots have failed and are not retried."""
    trigger: Trigger = Trigger.DEPLOY
    job_id: JobId | None = None
    """The job of this run; None for a service that was deployed by itself."""
    number: int = 0
    """1, 2, ... for the runs of a job; 0 for other services."""
    scheduled_ms: int | None = None
    """The scheduled time of the run; None if the schedule did not start it."""
    version: Version = Version(0)


# --- the labels of swarm-cronjob, with which users of Swarm run a service on a schedule -----------


PREFIX = "swarm.cronjob."

_TRUE = ("1", "t", "true")
_FALSE = ("0", "f", "false")

_WORDS = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_EVERY = re.compile(r"@every (?:([0-9]{1,6})h)?(?:([0-9]{1,6})m)?(?:([0-9]{1,6})s)?")


def is_cron_job(spec: ServiceSpec) -> bool:
    """Return whether the service's labels ask for a schedule."""
    return spec.labels.get(f"{PREFIX}enable", "").lower() in _TRUE


def cron_job_of(spec: ServiceSpec) -> JobSpec:
    """Return the job that the labels describe. Raises `Invalid`.

    The result is the same on every host, so the time zone is not checked: see `checked_cron_job`.
    """
    skips = spec.labels.get(f"{PREFIX}skip-running", "false").lower()
    if skips not in _TRUE + _FALSE:
        raise Invalid(f"{PREFIX}skip-running must be true or false")
    replicas = spec.labels.get(f"{PREFIX}replicas", "1")
    if not re.fullmatch(r"[1-9][0-9]{0,4}", replicas):
        raise Invalid(f"{PREFIX}replicas must be a number from 1 to 99999")
    expression, timezone = _schedule(spec.labels.get(f"{PREFIX}schedule", ""))
    restart = spec.task.restart
    if restart.condition is RestartCondition.ANY:
        restart = evolve(restart, condition=RestartCondition.NONE)
    run = evolve(
        spec,
        mode=Mode.GLOBAL_JOB if spec.mode.is_global else Mode.REPLICATED_JOB,
        replicas=1 if spec.mode.is_global else int(replicas),
        labels={key: value for key, value in spec.labels.items() if not key.startswith(PREFIX)},
        task=evolve(spec.task, restart=restart),
    )
    schedule = Schedule(
        cron=expression,
        timezone=timezone,
        concurrency=Concurrency.FORBID if skips in _TRUE else Concurrency.REPLACE,
        missed_fires=MissedFires.SKIP,
    )
    return JobSpec(name=spec.name, stack=spec.stack, service=run, schedule=schedule)


def checked_cron_job(spec: ServiceSpec) -> JobSpec:
    """Return the job if its schedule fires some day, in a known time zone. Raises `Invalid`."""
    job = cron_job_of(spec)
    assert job.schedule is not None
    try:
        cron.check(job.schedule.cron, job.schedule.timezone)
    except cron.BadSchedule as error:
        raise Invalid(f"{PREFIX}schedule: {error}") from None
    return job


def _schedule(text: str) -> tuple[str, str]:
    """Return five fields and the time zone, for an expression of the library robfig/cron."""
    fields, timezone = text.split(), "UTC"
    if fields and fields[0].startswith(("TZ=", "CRON_TZ=")):
        timezone = fields.pop(0).partition("=")[2]
    if not fields or len(text) > 1_000:
        raise Invalid(f"{PREFIX}schedule must be a cron expression, such as `0 3 * * *`")
    if fields[0] == "@every":
        return _every(" ".join(fields)), timezone
    if len(fields) == 6 and not fields.pop(0).isdecimal():
        raise Invalid(f"{PREFIX}schedule: a job runs once a minute at most; write 0 for seconds")
    expression = " ".join("*" if field == "?" else field for field in fields)
    return _WORDS.get(expression, expression), timezone


def _every(text: str) -> str:
    match = _EVERY.fullmatch(text)
    hours, minutes, seconds = (int(group or 0) for group in match.groups()) if match else (0, 0, 0)
    minutes, seconds = divmod(3_600 * hours + 60 * minutes + seconds, 60)
    if minutes and not seconds:
        if minutes < 60 and 60 % minutes == 0:
            return f"*/{minutes} * * * *"
        if minutes % 60 == 0 and 1_440 % minutes == 0:
            return _WORDS["@daily"] if minutes == 1_440 else f"0 */{minutes // 60} * * *"
    raise Invalid(
        f"{PREFIX}schedule: `{text:.80}` needs minutes that divide an hour, or hours that divide a "
        "day; or write a cron expression"
    )
