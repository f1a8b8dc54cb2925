"""Carry out and record the steps of autoscaled services."""

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.model.autoscale import Autoscale, Scaling, Step, StepReason
from meshswarm.model.autoscale_checks import unmeasurable
from meshswarm.model.service import Mode, Service, ServiceSpec
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.pools import StepReplicas
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View


def scaling_of(view: View, service: Service) -> Scaling:
    """Return the service's row, or an empty one before its first step."""
    return view.scalings.get(service.id) or Scaling(service_id=service.id)


def step_replicas(transaction: Transaction, command: StepReplicas) -> Effects:
    """Set the replicas, and record the step."""
    view, step = transaction.view, command.step
    service = view.services.get(command.service_id)
    if service is None or service.spec.autoscale is None:
        raise NotFound(f"there is no autoscaled service {command.service_id!r}")
    present = (service.version, service.spec.replicas, scaling_of(view, service).next_number)
    if present != (command.service_version, step.before, step.number):
        raise Conflict(f"service {service.spec.name} has changed since step {step.number}")
    spec = evolve(service.spec, replicas=step.after)
    transaction.put_service(evolve(service, spec=spec, updated_at_ms=view.clock_ms))
    _record(transaction, service, service.spec.autoscale, evolve(step, at_ms=view.clock_ms))
    return ((service.spec.name, "scaled"),)


def with_kept_replicas(view: View, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec to store for a deploy: an autoscaled service keeps its number of replicas."""
    if spec.autoscale is None:
        return spec
    present = view.service_named(spec.name)
    is_kept = present is not None and present.spec.mode is Mode.REPLICATED
    replicas = present.spec.replicas if present and is_kept else spec.replicas
    return evolve(spec, replicas=spec.autoscale.clamped(replicas))


def check(spec: ServiceSpec) -> None:
    """Raise `Invalid` if the service is autoscaled and cannot be."""
    if spec.autoscale is not None and spec.mode is not Mode.REPLICATED:
        raise Invalid(
            f"service {spec.name} is in mode {spec.mode.value}, so it cannot be autoscaled",
            hint="only replicated services follow their load",
        )
    for metric, fault in unmeasurable(spec.autoscale, spec.task) if spec.autoscale else ():
        raise Invalid(
            f"the target `{metric.value}` of service {spec.name} {fault}",
            hint="meshswarm help autoscale",
        )


def follow(transaction: Transaction, before: Service, spec: ServiceSpec) -> None:
    """Record a user's change of the replicas as a step; delete the row if autoscaling ends."""
    if spec.autoscale is None:
        transaction.drop_row(Table.SCALINGS, before.id)
    elif spec.replicas != before.spec.replicas:
        step = Step(
            number=scaling_of(transaction.view, before).next_number,
            at_ms=transaction.view.clock_ms,
            before=before.spec.replicas,
            after=spec.replicas,
            reason=StepReason.BY_HAND,
            message="set by a user",
        )
        _record(transaction, before, spec.autoscale, step)


def _record(transaction: Transaction, service: Service, setting: Autoscale, step: Step) -> None:
    row = scaling_of(transaction.view, service).with_step(step, setting)
    transaction.put_row(Table.SCALINGS, service.id, row)
