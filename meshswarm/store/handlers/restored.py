"""Begin a new cluster with the state in the backup of another cluster."""

from collections.abc import Collection

from attrs import evolve

from meshswarm.errors import Conflict
from meshswarm.formats.text_codes import GONE
from meshswarm.ids import node_id_of
from meshswarm.model.node import MAX_EVENTS, Node, NodeEvent, NodeRole, NodeState
from meshswarm.store.handlers.backups import hold
from meshswarm.store.handlers.git.sources import pause_source
from meshswarm.store.handlers.members import import_members
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.git import PauseSource
from meshswarm.store.topics.members import BeginAnew, ImportMembers
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table

NAME_CHARACTERS_MAX = 63


def begin_anew(transaction: Transaction, command: BeginAnew) -> Effects:
    """Give up the members of the old cluster, and let the new manager open secrets.

    The rows of the nodes stay, since volumes may be on these hosts, and `why` names them. They get
    other names, so that new hosts can have the old ones.
    """
    view, own = transaction.view, node_id_of(command.manager.public_key)
    if own in view.nodes or own in view.members:
        raise Conflict(f"{command.manager.name} has a key of the old cluster")
    names = set(view.node_ids)
    for node in view.sorted_nodes():
        gone = _gone(node, names, view.clock_ms)
        names.add(gone.name)
        transaction.drop_node(node.id)
        transaction.put_node(gone)
    for member_id in sorted(view.members):
        transaction.drop_row(Table.MEMBERS, member_id)
    for token_id in sorted(view.join_tokens):
        transaction.drop_row(Table.JOIN_TOKENS, token_id)
    for name in sorted(view.node_pools):  # their hosts belong to the old cluster
        transaction.drop_row(Table.NODE_POOLS, name)
    for credential_id in sorted(view.credentials):
        transaction.drop_row(Table.CREDENTIALS, credential_id)
    for key_id in sorted(view.cluster_locks):
        transaction.drop_row(Table.CLUSTER_LOCKS, key_id)
    for key_id, row in sorted(view.secrets_keys.items()):
        copy = command.secrets_keys.get(key_id)
        sealed_for = {} if copy is None else {own: copy}
        transaction.put_secrets_key(evolve(row, sealed_for=sealed_for))
    hold(transaction, always=command.always_holds)
    for name in () if is_held(view) else sorted(view.git_sources):
        pause_source(transaction, PauseSource(name=name))
    return import_members(transaction, ImportMembers(members=(command.manager,)))


def _gone(node: Node, names: Collection[str], now_ms: int) -> Node:
    """Return the row of a node that is gone for good, under a name that is free."""
    number, name = 1, f"old-{node.name}"[:NAME_CHARACTERS_MAX]
    while name in names:
        number += 1
        name = f"old{number}-{node.name}"[:NAME_CHARACTERS_MAX]
    return evolve(
        node,
        name=name,
        role=NodeRole.WORKER,
        state=NodeState.DOWN,
        message=GONE,
        since_ms=now_ms,
        held_since_ms=0,
        restart_ms=0,
        is_shutting_down=False,
        events=(*node.events, NodeEvent(at_ms=now_ms, event="down", message=GONE))[-MAX_EVENTS:],
    )
