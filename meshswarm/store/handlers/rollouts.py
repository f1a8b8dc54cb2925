"""Carry out commands about rollouts.

A new revision starts a rollout. Users pause it, resume it or roll it back, and controllers advance
it.
"""

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.formats.text_codes import TO_REVISION, USER_ROLLBACK
from meshswarm.ids import ServiceId, Version
from meshswarm.model.given_names import with_kept_names
from meshswarm.model.rollout import (
    FailureAction,
    Rollout,
    RolloutPhase,
    RolloutReason,
    UpdatePolicy,
)
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.store.commands import (
    PauseRollout,
    RestartService,
    ResumeRollout,
    RevertService,
    RollBackService,
    SetRollout,
)
from meshswarm.store.handlers import runs
from meshswarm.store.handlers.files import is_reload, missing
from meshswarm.store.lookups.vitals import observation_of
from meshswarm.store.outcome import Effects
from meshswarm.store.persistent_map import Map
from meshswarm.store.revisions import put_revision
from meshswarm.store.topics.vitals import JudgeRollout, Observe
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table

MAX_MESSAGE = 1_000
"""The longest message of a rollout, in characters. Longer ones are cut."""

_PAUSED = {
    RolloutPhase.UPDATING: RolloutPhase.PAUSED,
    RolloutPhase.ROLLING_BACK: RolloutPhase.ROLLBACK_PAUSED,
}
_RESUMED = {paused: active for active, paused in _PAUSED.items()}


# --- users ------------------------------------------------------------------------------------


def roll_out(transaction: Transaction, service: Service, spec: ServiceSpec) -> None:
    """Give the service a new spec and revision, and start to roll it out.

    If a rollout is unfinished and the spec equals the revision before it, the service gets that
    revision's number again. Slots that still run the revision keep their tasks.
    """
    stable = _stable(transaction, service)
    numbered = transaction.view.revisions[service.id]
    rollout = transaction.view.rollouts.get(service.id)
    left = rollout.stable_revision if rollout is not None and rollout.is_under_way else stable
    returns = left != service.revision and numbered[left].task == spec.task
    number = left if returns else max(numbered) + 1
    transaction.put_service(
        evolve(service, spec=spec, revision=number, updated_at_ms=transaction.view.clock_ms)
    )
    _begin(
        transaction,
        service.id,
        RolloutPhase.UPDATING,
        stable,
        RolloutReason.DEPLOYED,
        "",
        spec.update,
    )
    if not returns:
        put_revision(transaction, service.id, number)


def reload(transaction: Transaction, service: Service, spec: ServiceSpec) -> bool:
    """Give running tasks the new revision without a restart, if only file contents differ.

    Returns whether that was possible. During a rollout it is not, so the contents become part of
    the rollout.
    """
    rollout = transaction.view.rollouts.get(service.id)
    is_settled = rollout is None or not rollout.is_under_way
    if not is_settled or not is_reload(service.spec.task, spec.task):
        return False
    number = max(transaction.view.revisions[service.id]) + 1
    transaction.put_service(
        evolve(service, spec=spec, revision=number, updated_at_ms=transaction.view.clock_ms)
    )
    _give_tasks(transaction, service, number, RolloutPhase.COMPLETED, RolloutReason.RELOADED)
    put_revision(transaction, service.id, number)
    return True


def _give_tasks(
    transaction: Transaction,
    service: Service,
    number: int,
    phase: RolloutPhase,
    reason: RolloutReason,
) -> None:
    """Give the service's tasks that have not ended another revision, and record a completed
    rollout."""
    view = transaction.view
    version = Version(view.index)
    rows = (view.tasks[task_id] for task_id in view.tasks_by_service.get(service.id, ()))
    given = [
        evolve(task, revision=number, version=version)
        for task in rows
        if task.revision == service.revision and not task.status.state.is_terminal
    ]
    transaction.put_tasks(given)
    message = f"the files of {len(given)} tasks change in place"
    policy = service.spec.update
    _begin(transaction, service.id, phase, service.revision, reason, message, policy)
    begun = transaction.view.rollouts[service.id]
    transaction.put_rollout(evolve(begun, well=len(given)))


def restart_service(transaction: Transaction, command: RestartService) -> Effects:
    """Start to replace all tasks by equal ones, under a new revision number. A job starts another
    run."""
    service = service_with(transaction, command.service_id)
    before = transaction.view.services
    _restart(transaction, service)
    return ((service.spec.name, "restarted"), *restart_dependents(transaction, before))


def _restart(transaction: Transaction, service: Service) -> None:
    if service.spec.mode.is_job:
        runs.renew(transaction, service, service.spec)
        return
    stable = _stable(transaction, service)
    number = max(transaction.view.revisions[service.id]) + 1
    transaction.put_service(
        evolve(service, revision=number, updated_at_ms=transaction.view.clock_ms)
    )
    reason, policy = RolloutReason.RESTARTED, service.spec.update
    _begin(transaction, service.id, RolloutPhase.UPDATING, stable, reason, "", policy)
    put_revision(transaction, service.id, number)


def restart_dependents(transaction: Transaction, before: Map[ServiceId, Service]) -> Effects:
    """Restart the services that ask for a restart whenever one of their dependencies is updated.

    Updated services are those with another revision than in `before`. A service that was updated
    itself is not restarted again.
    """
    if not transaction.view.dependents:
        return ()
    renewed = [
        row
        for row in transaction.view.sorted_services()
        if row.id in before and before[row.id].revision != row.revision
    ]
    done = {row.id for row in renewed}
    restarted: list[str] = []
    while renewed:
        name = renewed.pop(0).spec.name
        for service_id in sorted(transaction.view.dependents.get(name, ())):
            service = transaction.view.services[service_id]
            wants = any(
                dependency.service == name and dependency.restarts
                for dependency in service.spec.depends_on
            )
            if wants and service_id in before and service_id not in done:
                _restart(transaction, service)
                done.add(service_id)
                renewed.append(service)
                restarted.append(service.spec.name)
    return tuple((name, "restarted") for name in restarted)


def pause_rollout(transaction: Transaction, command: PauseRollout) -> Effects:
    """Replace no further slots."""
    service, rollout = _under_way(transaction, command.service_id)
    if rollout.phase.is_paused and not (command.after_failure and rollout.has_failed):
        return ((service.spec.name, "unchanged"),)
    phase = _PAUSED.get(rollout.phase, rollout.phase)
    _turn(transaction, rollout, phase, RolloutReason.BY_HAND, "a user paused it")
    return ((service.spec.name, "paused"),)


def resume_rollout(transaction: Transaction, command: ResumeRollout) -> Effects:
    """Continue to the end or for one step, and forget the failures up to now."""
    service, rollout = _under_way(transaction, command.service_id)
    phase = _RESUMED.get(rollout.phase, rollout.phase)
    policy = service.spec.rollback if phase.goes_back else service.spec.update
    slots_left = policy.parallelism or None if command.step else None
    if phase is rollout.phase and slots_left == rollout.slots_left:
        return ((service.spec.name, "unchanged"),)
    _turn(transaction, rollout, phase, RolloutReason.BY_HAND, "", slots_left=slots_left)
    return ((service.spec.name, "resumed"),)


def roll_back_service(transaction: Transaction, command: RollBackService) -> Effects:
    """Make exactly this earlier revision current again."""
    service = service_with(transaction, command.service_id)
    if service.spec.mode.is_job:
        raise Invalid(
            f"{service.spec.name} is a job: its runs are not rolled back",
            hint="deploy what it is to run; every change runs it again",
        )
    target = command.revision
    if target is None:
        target = _before(transaction, service)
    if target not in transaction.view.revisions[service.id]:
        kept = ", ".join(str(number) for number in sorted(transaction.view.revisions[service.id]))
        raise NotFound(
            f"service {service.spec.name} has no revision {target}",
            hint=f"kept are {kept}: meshswarm service inspect {service.spec.name}",
        )
    if target == service.revision:
        raise Conflict(f"service {service.spec.name} is at revision {target} already")
    message = f"{USER_ROLLBACK} revision {target} instead of {service.revision}"
    before = transaction.view.services
    _go_back(transaction, service, target, RolloutReason.BY_HAND, message)
    if command.is_stable:
        transaction.put_rollout(evolve(transaction.view.rollouts[service.id], is_stable=True))
    effect = (service.spec.name, f"rolled back{TO_REVISION}{target}")
    return (effect, *restart_dependents(transaction, before))


def turn_into_rollback(transaction: Transaction, service: Service, message: str) -> None:
    """Let the rollout that has just begun follow the service's policy for rollbacks."""
    rollout = transaction.view.rollouts.get(service.id)
    if rollout is not None and rollout.phase is RolloutPhase.UPDATING:
        phase, reason = RolloutPhase.ROLLING_BACK, RolloutReason.BY_HAND
        stable, policy = rollout.stable_revision, service.spec.rollback
        _begin(transaction, service.id, phase, stable, reason, message, policy)
        transaction.put_rollout(evolve(transaction.view.rollouts[service.id], is_stable=True))


def _before(transaction: Transaction, service: Service) -> int:
    """Return the revision from before the last rollout."""
    rollout = transaction.view.rollouts.get(service.id)
    if rollout is None or rollout.phase.goes_back or rollout.stable_revision == service.revision:
        raise Conflict(
            f"service {service.spec.name} has no earlier revision to go back to by itself",
            hint=f"name one with --to; `meshswarm service inspect {service.spec.name}` lists them",
        )
    return rollout.stable_revision


# --- controllers ------------------------------------------------------------------------------


def set_rollout(transaction: Transaction, command: SetRollout) -> Effects:
    """Record how far the rollout has come. Refused if it has another edition now."""
    rollout = _edition(transaction, command.service_id, command.edition)
    is_news = command.phase is not rollout.phase
    transaction.put_rollout(
        evolve(
            rollout,
            phase=command.phase,
            reason=command.reason,
            message=command.message[:MAX_MESSAGE],
            since_ms=transaction.view.clock_ms if is_news else rollout.since_ms,
            well=command.well,
            progressed_at_ms=command.progressed_at_ms,
            not_before_ms=command.not_before_ms,
            failed=command.failed,
            slots_left=command.slots_left,
        )
    )
    return ()


def revert_service(transaction: Transaction, command: RevertService) -> Effects:
    """Return to the stable revision, which is the failure action that the user chose."""
    rollout = _edition(transaction, command.service_id, command.edition)
    service = service_with(transaction, command.service_id)
    if rollout.stable_revision == service.revision or rollout.phase.goes_back:
        raise Conflict(f"service {service.spec.name} has nothing to go back to")
    message = command.message[:MAX_MESSAGE]
    _go_back(transaction, service, rollout.stable_revision, command.reason, message)
    return ()


def judge_rollout(transaction: Transaction, command: JudgeRollout) -> Effects:
    """Record the verdict. A rejected rollout awaits answers again when it is resumed."""
    rollout = _edition(transaction, command.service_id, command.edition)
    if rollout.is_under_way:
        rejection = command.rejection[:MAX_MESSAGE]
        transaction.put_rollout(
            evolve(rollout, awaits_answers=bool(rejection), rejection=rejection)
        )
    return ()


def observe(transaction: Transaction, command: Observe) -> Effects:
    """Write a service's observation, unless it has changed since the leader read it."""
    service = service_with(transaction, command.row.service_id)
    if observation_of(transaction.view, service).version != command.row.version:
        raise Conflict(f"the observation of {service.spec.name} has changed")
    transaction.put_row(Table.OBSERVATIONS, service.id, command.row)
    return ()


# --- rows -------------------------------------------------------------------------------------


def _go_back(
    transaction: Transaction, service: Service, target: int, reason: RolloutReason, message: str
) -> None:
    revision = transaction.view.revisions[service.id][target]
    if (error := missing(transaction.view, service.spec.name, revision.task)) is not None:
        raise error
    stable, rollout = _stable(transaction, service), transaction.view.rollouts.get(service.id)
    spec = with_kept_names(evolve(service.spec, task=revision.task), service.spec)
    if is_new := spec.task != revision.task:
        target = max(transaction.view.revisions[service.id]) + 1
    transaction.put_service(
        evolve(service, spec=spec, revision=target, updated_at_ms=transaction.view.clock_ms)
    )
    is_settled = rollout is None or not rollout.is_under_way
    if is_settled and not is_new and is_reload(service.spec.task, revision.task):
        _give_tasks(transaction, service, target, RolloutPhase.ROLLED_BACK, reason)
        return
    phase = RolloutPhase.ROLLING_BACK
    _begin(transaction, service.id, phase, stable, reason, message, spec.rollback)
    if is_new:
        put_revision(transaction, service.id, target)


def _begin(
    transaction: Transaction,
    service_id: ServiceId,
    phase: RolloutPhase,
    stable: int,
    reason: RolloutReason,
    message: str,
    policy: UpdatePolicy,
) -> None:
    present, now_ms = transaction.view.rollouts.get(service_id), transaction.view.clock_ms
    seen = transaction.view.observations.get(service_id)
    is_release = (
        reason is RolloutReason.DEPLOYED and policy.failure_action is not FailureAction.CONTINUE
    )
    transaction.put_rollout(
        Rollout(
            service_id=service_id,
            edition=present.edition + 1 if present else 1,
            stable_revision=stable,
            revision=transaction.view.services[service_id].revision,
            phase=phase,
            reason=reason,
            message=message,
            since_ms=now_ms,
            started_at_ms=now_ms,
            progressed_at_ms=now_ms,
            slots_left=policy.parallelism or None if policy.step else None,
            awaits_answers=is_release and seen is not None and seen.is_busy,
        )
    )


def _turn(
    transaction: Transaction,
    rollout: Rollout,
    phase: RolloutPhase,
    reason: RolloutReason,
    message: str,
    *,
    slots_left: int | None = None,
) -> None:
    """Write the rollout with another phase. Its times and failures are reset."""
    now_ms = transaction.view.clock_ms
    transaction.put_rollout(
        evolve(
            rollout,
            edition=rollout.edition + 1,
            phase=phase,
            reason=reason,
            message=message,
            since_ms=now_ms,
            progressed_at_ms=now_ms,
            not_before_ms=0,
            failed=(),
            rejection="",
            slots_left=slots_left,
        )
    )


def _stable(transaction: Transaction, service: Service) -> int:
    """Return the last revision that was rolled out completely or that a user went back to, or the
    first one of a new service."""
    rollout = transaction.view.rollouts.get(service.id)
    if rollout is None or rollout.phase in (RolloutPhase.COMPLETED, RolloutPhase.ROLLED_BACK):
        return service.revision
    return service.revision if rollout.is_stable else rollout.stable_revision


def _edition(transaction: Transaction, service_id: ServiceId, edition: int) -> Rollout:
    rollout = transaction.view.rollouts.get(service_id)
    if rollout is None:
        raise NotFound(f"service {service_id} has no rollout")
    if rollout.edition != edition:
        raise Conflict(
            f"the rollout of {service_id} is at edition {rollout.edition}, not {edition}"
        )
    return rollout


def _under_way(transaction: Transaction, service_id: ServiceId) -> tuple[Service, Rollout]:
    service = service_with(transaction, service_id)
    rollout = transaction.view.rollouts.get(service_id)
    if rollout is None or not rollout.is_under_way:
        raise Invalid(
            f"no rollout of {service.spec.name} is under way",
            hint=f"meshswarm why {service.spec.name}",
        )
    return service, rollout


def service_with(transaction: Transaction, service_id: ServiceId) -> Service:
    """Return the service with this id. Raises `NotFound`."""
    service = transaction.view.services.get(service_id)
    if service is None:
        raise NotFound(f"there is no service {service_id!r}", hint="meshswarm service ls")
    return service
