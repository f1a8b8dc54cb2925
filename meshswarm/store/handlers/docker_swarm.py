"""Carry out the commands behind `docker swarm` and `docker node update`."""

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.model.docker_swarm import SWARM, DockerSwarm
from meshswarm.model.node import Availability
from meshswarm.store.commands import UpdateNode
from meshswarm.store.handlers import files, members, nodes
from meshswarm.store.lookups.docker_swarm import count_nodes, swarm_of, wanted_role
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.docker_swarm import LeaveDockerSwarm, PostNode, PutDockerSwarm
from meshswarm.store.topics.members import SetMemberRole
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table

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
