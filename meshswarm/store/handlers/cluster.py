"""Carry out commands about the cluster itself: its time, lock, defaults, owners and restore."""

from collections.abc import Collection

from attrs import evolve

from meshswarm.errors import Conflict, Invalid
from meshswarm.formats.text_codes import GONE
from meshswarm.formats.wording import span
from meshswarm.ids import node_id_of
from meshswarm.model.cluster import DEFAULTS, ClusterDefaults, ClusterLock
from meshswarm.model.credential import Credential
from meshswarm.model.job import Job
from meshswarm.model.member import JoinToken
from meshswarm.model.node import CLOCK_SET, MAX_EVENTS, Node, NodeEvent, NodeRole, NodeState
from meshswarm.store.handlers.backups import hold
from meshswarm.store.handlers.git.sources import pause_source
from meshswarm.store.handlers.members import import_members
from meshswarm.store.handlers.nodes import record_event
from meshswarm.store.log_times import Kind, rows_in, with_times
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.cluster import (
    LockCluster,
    RecordOwners,
    SetClockBack,
    SetDefaults,
    UnlockCluster,
)
from meshswarm.store.topics.git import PauseSource
from meshswarm.store.topics.members import BeginAnew, ImportMembers
from meshswarm.store.topics.nodes import RecordNodeEvent
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table

# --- the log's time -------------------------------------------------------------------------------


EARLY_MS = 60_000
"""A scheduled run that began earlier than this before its true time is repeated at that time."""


def set_clock_back(transaction: Transaction, command: SetClockBack) -> Effects:
    """Move the log's time and the times in all rows, and record that as an event of the leader."""
    view, by_ms = transaction.view, command.from_ms - command.to_ms
    if not 0 < command.to_ms < command.from_ms:
        raise Invalid("this command can only set the cluster's time back")
    now_ms = max(command.to_ms, view.clock_ms - by_ms)

    def moved(at_ms: int, kind: Kind) -> int:
        is_ahead = at_ms >= command.since_ms and (kind is Kind.EVENT or at_ms > now_ms)
        return at_ms - by_ms if is_ahead else at_ms

    for key, row in list(rows_in(view)):
        if isinstance(row, Credential | JoinToken) and row.since_ms < command.since_ms:
            continue  # it expires on the date that its holder was given
        new = with_times(row, moved)
        if isinstance(row, Job):
            new = _planned_anew(row, new, now_ms)
        if new is not row:
            transaction.amend(key, new)
    transaction.set_clock(now_ms)
    what = f"set back by {span(by_ms)}"
    if (leader := view.node_ids.get(transaction.by)) is not None:
        message = f"the cluster's time was ahead of the managers' clocks, and is {what}"
        record_event(transaction, RecordNodeEvent(node_id=leader, event=CLOCK_SET, message=message))
    return (("clock", what),)


def _planned_anew(job: Job, moved: Job, now_ms: int) -> Job:
    """Return the moved job with its schedule continuing now. Scheduled times are dates of the
    calendar, and so are not moved."""
    return evolve(
        moved,
        edition=job.edition + 1,
        fired_until_ms=job.fired_until_ms if job.fired_until_ms <= now_ms + EARLY_MS else now_ms,
        next_fire_ms=None,
        queued_ms=job.queued_ms and min(job.queued_ms, now_ms),
    )


# --- the lock -------------------------------------------------------------------------------------


def lock_cluster(transaction: Transaction, command: LockCluster) -> Effects:
    """Write the lock, in place of the one that the command names."""
    present = next(iter(transaction.view.cluster_locks), "")
    if present == command.key_id:
        return ()
    if present != command.replaces:
        raise Conflict(
            "the cluster is locked already, and its unlock key cannot be shown again",
            hint="meshswarm cluster lock --rotate makes a new key",
        )
    transaction.drop_row(Table.CLUSTER_LOCKS, present)
    lock = ClusterLock(key_id=command.key_id, since_ms=transaction.view.clock_ms)
    transaction.put_row(Table.CLUSTER_LOCKS, lock.key_id, lock)
    return (("cluster", "rekeyed" if present else "locked"),)


def unlock_cluster(transaction: Transaction, command: UnlockCluster) -> Effects:
    """Delete the lock, if there is one."""
    present = next(iter(transaction.view.cluster_locks), None)
    if present is None:
        return ()
    transaction.drop_row(Table.CLUSTER_LOCKS, present)
    return (("cluster", "unlocked"),)


# --- owners and defaults --------------------------------------------------------------------------


MAX_OWNERS = 500_000
"""How many objects may have a recorded owner, including those of removed stacks."""


def record_owners(transaction: Transaction, command: RecordOwners) -> tuple[tuple[str, str], ...]:
    """Write a row for each object that has no stack yet."""
    for owner in command.owners:
        known = transaction.view.owners.get(owner.key)
        if known is None and len(transaction.view.owners) >= MAX_OWNERS:
            raise Invalid(f"the owners of {MAX_OWNERS} objects are recorded, the limit")
        if known is None or not known.stack:
            transaction.put_row(Table.OWNERS, owner.key, owner)
    return ()


def set_defaults(transaction: Transaction, command: SetDefaults) -> Effects:
    """Write the row of the defaults."""
    transaction.put_row(Table.CLUSTER_DEFAULTS, DEFAULTS, ClusterDefaults(standby=command.standby))
    return ((DEFAULTS, "updated"),)


# --- a new cluster from a backup ------------------------------------------------------------------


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
