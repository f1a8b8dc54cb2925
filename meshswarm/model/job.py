"""Define jobs, whose tasks run to their end, by hand or on a schedule, and the runs of each job."""

from enum import Enum

from attrs import field, frozen
from attrs.validators import ge, gt, optional

from meshswarm.ids import JobId, ServiceId, Version
from meshswarm.model.service import ServiceSpec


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
