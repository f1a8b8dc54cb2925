"""Carry out commands about the runs of jobs. Users start and cancel them, and controllers record
how far they have come."""

from attrs import evolve

from meshswarm.errors import Conflict, NotFound
from meshswarm.ids import ServiceId
from meshswarm.model.job import Run, RunPhase, RunReason
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.store.outcome import Effects
from meshswarm.store.revisions import put_revision
from meshswarm.store.topics.jobs import CancelRun, SetRun
from meshswarm.store.transaction import Transaction

MAX_MESSAGE = 1_000
"""The longest message of a run, in characters. Longer ones are cut."""


def begin(transaction: Transaction, service_id: ServiceId) -> None:
    """Start a run of the service, or start its present run again from the beginning."""
    before = transaction.view.runs.get(service_id)
    now_ms = transaction.view.clock_ms
    run = Run(service_id=service_id, started_at_ms=now_ms)
    if before is not None:
        run = evolve(
            before,
            edition=before.edition + 1,
            phase=run.phase,
            reason=run.reason,
            message="",
            started_at_ms=now_ms,
            ended_at_ms=None,
            completed=0,
            failed=0,
        )
    transaction.put_run(run)


def renew(transaction: Transaction, service: Service, spec: ServiceSpec) -> None:
    """Give the job a new spec and revision, and start a run of the new revision. Tasks of the old
    one are stopped."""
    number = max(transaction.view.revisions[service.id]) + 1
    transaction.put_service(
        evolve(service, spec=spec, revision=number, updated_at_ms=transaction.view.clock_ms)
    )
    transaction.drop_rollout(service.id)
    begin(transaction, service.id)
    put_revision(transaction, service.id, number)


def change(transaction: Transaction, service: Service, spec: ServiceSpec) -> str:
    """Write another spec for a job. Returns a word for the effect.

    If only the number of completions changes, the run continues, and finished tasks count.
    """
    present = service.spec
    if present.task != spec.task or present.mode is not spec.mode:
        renew(transaction, service, spec)
        return "updated"
    transaction.put_service(evolve(service, spec=spec, updated_at_ms=transaction.view.clock_ms))
    if present.replicas == spec.replicas:
        return "updated"
    begin(transaction, service.id)
    return "scaled"


def cancel_run(transaction: Transaction, command: CancelRun) -> Effects:
    """Mark a run that is under way as failed. Its new edition makes earlier decisions about it
    invalid."""
    service = transaction.view.services.get(command.service_id)
    run = transaction.view.runs.get(command.service_id)
    if service is None or run is None:
        raise NotFound(f"service {command.service_id} has no run", hint="meshswarm job ls")
    if run.phase.is_over:
        return ((service.spec.name, "unchanged"),)
    transaction.put_run(
        evolve(
            run,
            edition=run.edition + 1,
            phase=RunPhase.FAILED,
            reason=RunReason.CANCELLED,
            message="it was cancelled",
            ended_at_ms=transaction.view.clock_ms,
        )
    )
    return ((service.spec.name, "cancelled"),)


def set_run(transaction: Transaction, command: SetRun) -> Effects:
    """Record how far the run has come. Refused if the run has been restarted since the decision."""
    run = transaction.view.runs.get(command.service_id)
    if run is None:
        raise NotFound(f"service {command.service_id} has no run")
    if run.edition != command.edition:
        raise Conflict(
            f"the run of {command.service_id} is at edition {run.edition}, not {command.edition}"
        )
    ended_at_ms = transaction.view.clock_ms if command.phase.is_over else None
    if run.phase.is_over and command.phase.is_over:
        ended_at_ms = run.ended_at_ms
    transaction.put_run(
        evolve(
            run,
            phase=command.phase,
            reason=command.reason,
            message=command.message[:MAX_MESSAGE],
            started_at_ms=_started_at_ms(transaction, run, command),
            ended_at_ms=ended_at_ms,
            completed=command.completed,
            failed=command.failed,
        )
    )
    return ()


def _started_at_ms(transaction: Transaction, run: Run, command: SetRun) -> int:
    """Return when the run started. A run that continues after its end, because a node was added,
    gets a new deadline."""
    goes_on = run.phase.is_over and not command.phase.is_over
    return transaction.view.clock_ms if goes_on else run.started_at_ms
