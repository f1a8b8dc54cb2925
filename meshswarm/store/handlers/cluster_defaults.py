"""Set the cluster's defaults for new stacks."""

from meshswarm.model.cluster_defaults import DEFAULTS, ClusterDefaults
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.cluster_defaults import SetDefaults
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table


def set_defaults(transaction: Transaction, command: SetDefaults) -> Effects:
    """Write the row."""
    transaction.put_row(Table.CLUSTER_DEFAULTS, DEFAULTS, ClusterDefaults(standby=command.standby))
    return ((DEFAULTS, "updated"),)
