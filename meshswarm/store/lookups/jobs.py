"""Find out how the runs of a job ended."""

from meshswarm.model.job import Job, Run, RunPhase, RunReason
from meshswarm.store.view import View


def has_failed(run: Run) -> bool:
    """Return whether the run failed by itself: no user and no later run stopped it."""
    is_stopped = run.reason in (RunReason.CANCELLED, RunReason.REPLACED)
    return run.phase is RunPhase.FAILED and not is_stopped


def last_result(view: View, job: Job) -> Run | None:
    """Return the job's latest run that completed or failed by itself; None if that is not kept."""
    may_be_forgotten = not job.spec.keep_complete and not view.alert_receivers
    for later, run in enumerate(reversed(view.runs_of(job.id))):
        if may_be_forgotten and run.number + later != job.runs:
            return None  # a later run was forgotten, and it may have completed
        if run.phase is RunPhase.COMPLETE or has_failed(run):
            return run
    return None
