"""Define the controllers' command that records owners."""

from attrs import frozen

from meshswarm.model.stack import Owner


@frozen(kw_only=True)
class RecordOwners:
    """Record the stacks to which these objects belong. An object that has a stack keeps it."""

    owners: tuple[Owner, ...]
