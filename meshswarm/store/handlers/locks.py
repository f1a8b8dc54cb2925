"""Lock and unlock the cluster."""

from meshswarm.errors import Conflict
from meshswarm.model.cluster_lock import ClusterLock
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.locks import LockCluster, UnlockCluster
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table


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
