"""Define the commands about jobs and their runs. They belong to `store.commands.Simple`."""

from attrs import frozen

from meshswarm.ids import JobId, ServiceId
from meshswarm.model.job import FireVerdict, RunPhase, RunReason

# --- users ------------------------------------------------------------------------------------


@frozen(kw_only=True)
class RunJob:
    """Start a run now, besides those of the schedule. Refused if the job does not allow manual
    runs."""

    job_id: JobId


@frozen(kw_only=True)
class PauseJob:
    """Stop the job's schedule. A run that is under way continues."""

    job_id: JobId


@frozen(kw_only=True)
class ResumeJob:
    """Restart the job's schedule from now on."""

    job_id: JobId


@frozen(kw_only=True)
class CancelRun:
    """Stop a run that is under way. The run counts as failed, and its tasks are stopped."""

    service_id: ServiceId


@frozen(kw_only=True)
class RemoveJob:
    """Delete the job and all its runs. Tasks of the runs are stopped."""

    job_id: JobId
    keeps_stack: bool = False
    """Whether its stack stays, with its files and revisions, even if nothing else is in it."""


# --- controllers ------------------------------------------------------------------------------


@frozen(kw_only=True)
class SetRun:
    """Record how far a job's run has come. Refused if the run has another edition now."""

    service_id: ServiceId
    edition: int
    phase: RunPhase
    reason: RunReason
    message: str
    completed: int
    failed: int


@frozen(kw_only=True)
class PlanFire:
    """Record the time of the next scheduled run. Refused if a user has changed the job since."""

    job_id: JobId
    edition: int
    next_fire_ms: int | None


@frozen(kw_only=True)
class DecideFire:
    """Record whether a scheduled run starts, waits in the queue or is skipped.

    Each time is decided once. Refused if a user has changed the job since, or if the time is not
    later than `Job.fired_until_ms`, except for the run in the queue.
    """

    job_id: JobId
    edition: int
    scheduled_ms: int
    verdict: FireVerdict
    message: str = ""


@frozen(kw_only=True)
class ForgetRun:
    """Delete a finished run with its tasks, because of the history limit."""

    service_id: ServiceId
