"""Define the command that sets the cluster's defaults. It belongs to `store.commands.Simple`."""

from attrs import frozen


@frozen(kw_only=True)
class SetDefaults:
    """Set the defaults for new stacks. No stack that exists changes."""

    standby: bool
