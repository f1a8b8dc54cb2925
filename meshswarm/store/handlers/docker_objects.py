"""Carry out the commands of Docker's API."""

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.model.docker_objects import PostedService
from meshswarm.model.rollout import RolloutReason
from meshswarm.model.service import Service
from meshswarm.store.commands import PutService, RestartService, ResumeRollout, RollBackService
from meshswarm.store.handlers import cron_services, rollouts
from meshswarm.store.handlers import services as users
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.docker_objects import DeclareNetwork, PostService, RemoveNetwork
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table

MAX_DECLARED_NETWORKS = 2_000
"""How many networks `docker network create` may make."""

MAX_POSTED_CHARACTERS = 500_000
"""The size of what is kept of one request besides the spec."""


def post_service(transaction: Transaction, command: PostService) -> Effects:
    """Write the service and its wording, and keep the spec that it had."""
    name = command.spec.name
    before = transaction.view.service_named(name)
    if (before.version if before else 0) != command.version:
        raise Conflict(f"service {name} is not at version {command.version}")
    _check_size(f"service {name}", command.wording)
    if before is None:
        effects = users.put_service(transaction, PutService(spec=command.spec))
    else:
        effects = _update(transaction, before, command)
    service = transaction.view.services[transaction.view.service_ids[name]]
    transaction.put_service(evolve(service, updated_at_ms=transaction.view.clock_ms))
    cron_services.follow(transaction, before, command.spec)
    had = transaction.view.posted_services.get(service.id)
    posted = PostedService(
        service_id=service.id,
        wording=command.wording,
        previous=before.spec if before else None,
        previous_wording=had.wording if had else "",
        previous_revision=before.revision if before else 0,
    )
    transaction.put_row(Table.POSTED_SERVICES, service.id, posted)
    return effects


def _update(transaction: Transaction, before: Service, command: PostService) -> Effects:
    spec = command.spec
    is_kept = command.back_to in transaction.view.revisions[before.id]
    if is_kept and command.back_to != before.revision and not spec.mode.is_job:
        users.put_service(transaction, PutService(spec=evolve(spec, task=before.spec.task)))
        back = RollBackService(service_id=before.id, revision=command.back_to)
        return rollouts.roll_back_service(transaction, back)
    effects = users.put_service(transaction, PutService(spec=spec, version=before.version))
    if transaction.view.services[before.id].revision != before.revision:
        return effects
    if command.restarts:
        return rollouts.restart_service(transaction, RestartService(service_id=before.id))
    # In Swarm, an update is the way to resume a rollout that failures have paused.
    rollout = transaction.view.rollouts.get(before.id)
    if rollout is not None and rollout.phase.is_paused:
        is_wanted = rollout.reason in (RolloutReason.BY_HAND, RolloutReason.STEP_DONE)
        if spec == before.spec or not is_wanted:
            resume = ResumeRollout(service_id=before.id, step=spec.update.step)
            return rollouts.resume_rollout(transaction, resume)
    return effects


def declare_network(transaction: Transaction, command: DeclareNetwork) -> Effects:
    """Write the row of a new network."""
    view, name = transaction.view, command.network.use.name
    if name in view.declared_networks:
        raise Conflict(f"network with name {name} already exists")
    if len(view.declared_networks) >= MAX_DECLARED_NETWORKS:
        raise Invalid(f"the cluster has {MAX_DECLARED_NETWORKS} declared networks, its limit")
    _check_size(f"network {name}", command.network.posted)
    row = evolve(command.network, created_at_ms=view.clock_ms)
    transaction.put_row(Table.DECLARED_NETWORKS, name, row)
    return ((name, "created"),)


def remove_network(transaction: Transaction, command: RemoveNetwork) -> Effects:
    """Delete the row of a network that no service is in."""
    view, name = transaction.view, command.name
    for service in view.sorted_services():
        if any(use.name == name for use in service.spec.task.networks):
            raise Invalid(f"network {name} is in use by service {service.spec.name}")
    if name not in view.declared_networks:
        raise NotFound(f"network {name} not found")
    transaction.drop_row(Table.DECLARED_NETWORKS, name)
    return ((name, "removed"),)


def _check_size(what: str, posted: str) -> None:
    if len(posted) > MAX_POSTED_CHARACTERS:
        raise Invalid(f"the request for {what} has more than {MAX_POSTED_CHARACTERS} characters")
