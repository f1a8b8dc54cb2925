"""Carry out the commands that record the owners of objects, and the defaults of new stacks."""

from meshswarm.errors import Invalid
from meshswarm.model.cluster_defaults import DEFAULTS, ClusterDefaults
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.cluster_defaults import SetDefaults
from meshswarm.store.topics.owners import RecordOwners
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table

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
