"""Carry out the command that records owners."""

from meshswarm.errors import Invalid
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
