"""Carry out the commands of Docker's API, also those behind `docker swarm` and `docker node`."""

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.model.docker_objects import SWARM, DockerSwarm, PostedService
from meshswarm.model.node import Availability
from meshswarm.model.rollout import RolloutReason
from meshswarm.model.service import Service
from meshswarm.store.commands import (
    PutService,
    RestartService,
    ResumeRollout,
    RollBackService,
    UpdateNode,
)
from meshswarm.store.handlers import files, jobs, members, nodes, rollouts
from meshswarm.store.handlers import services as users
from meshswarm.store.lookups.docker_swarm import count_nodes, swarm_of, wanted_role
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.docker_objects import (
    DeclareNetwork,
    LeaveDockerSwarm,
    PostNode,
    PostService,
    PutDockerSwarm,
    RemoveNetwork,
)
from meshswarm.store.topics.members import SetMemberRole
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table

# --- services and networks ------------------------------------------------------------------------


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
    jobs.follow(transaction, before, command.spec)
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


# --- `docker swarm` and `docker node update` ------------------------------------------------------


MAX_SETTINGS_CHARACTERS = 100_000
"""The size of a swarm's settings, and of a node's name and labels."""


def put_swarm(transaction: Transaction, command: PutDockerSwarm) -> Effects:
    """Write the row and its new join tokens."""
    swarm, now_ms = command.swarm, transaction.view.clock_ms
    if swarm_of(transaction.view).version != swarm.version:
        raise Conflict(f"the swarm is not at version {swarm.version}")
    if len(swarm.posted) > MAX_SETTINGS_CHARACTERS:
        raise Invalid(f"the settings may have {MAX_SETTINGS_CHARACTERS:,} characters at most")
    _write(transaction, evolve(swarm, created_at_ms=swarm.created_at_ms or now_ms))
    for token in command.new_tokens:
        members.put_join_token(transaction, token)
    return ((SWARM, "updated"),)


def leave_swarm(transaction: Transaction, command: LeaveDockerSwarm) -> Effects:
    """Empty a cluster of one node. Volumes, images, members, keys and logins stay."""
    view = transaction.view
    if (count := count_nodes(view)) > 1:
        raise Conflict(
            f"this cluster has {count} nodes, and `swarm leave` only empties a cluster of one",
            hint="`meshswarm node leave`, on a node's host, takes that node out of the cluster",
        )
    for service in view.sorted_services():
        transaction.drop_service(service)
    for job in view.sorted_jobs():
        transaction.drop_job(job.id)
    for name in sorted(view.stacks):
        transaction.drop_stack(name)
    for name in sorted({row.spec.name for row in view.stack_revisions.values()}):
        transaction.drop_stack_revisions(name)
    files.drop_all(transaction)
    for name in sorted(view.declared_networks):
        transaction.drop_row(Table.DECLARED_NETWORKS, name)
    for node_id in view.nodes:
        fresh = UpdateNode(node_id=node_id, availability=Availability.ACTIVE, labels={})
        nodes.update_node(transaction, fresh)
    transaction.drop_row(Table.CLUSTER_LOCKS, swarm_of(view).lock_id)
    _write(transaction, DockerSwarm(has_left=True, version=swarm_of(view).version))
    return ((SWARM, "left"),)


def post_node(transaction: Transaction, command: PostNode) -> Effects:
    """Set a node's role, availability, labels and name in Docker's API."""
    view = transaction.view
    node, swarm = view.nodes.get(command.node_id), swarm_of(view)
    if node is None:
        raise NotFound(f"node {command.node_id} not found")
    if node.version != command.version:
        raise Conflict(f"node {node.name} is not at version {command.version}")
    texts = (command.name, *command.labels, *command.labels.values())
    if sum(map(len, texts)) > MAX_SETTINGS_CHARACTERS:
        raise Invalid(f"a node's labels may have {MAX_SETTINGS_CHARACTERS:,} characters at most")
    if command.role is not wanted_role(view, node):
        members.set_member_role(transaction, SetMemberRole(node_id=node.id, role=command.role))
    if command.name != swarm.node_names.get(node.id, ""):
        names = {**swarm.node_names, node.id: command.name}
        kept = {key: name for key, name in names.items() if name and key in view.nodes}
        _write(transaction, evolve(swarm, node_names=kept))
    # A drain that goes on keeps its deadline.
    by_ms = node.drain_by_ms if command.availability is node.availability else 0
    transaction.put_node(
        evolve(node, availability=command.availability, drain_by_ms=by_ms, labels=command.labels)
    )
    return ((node.name, "updated"),)


def _write(transaction: Transaction, swarm: DockerSwarm) -> None:
    for token in swarm_of(transaction.view).tokens:
        if token not in swarm.tokens:
            transaction.drop_row(Table.JOIN_TOKENS, token.id)
    row = evolve(swarm, name=SWARM, updated_at_ms=transaction.view.clock_ms)
    transaction.put_row(Table.DOCKER_SWARMS, SWARM, row)
