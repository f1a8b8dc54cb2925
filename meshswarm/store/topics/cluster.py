"""Define the commands about the cluster itself: its time, defaults, lock, owners and networks."""

from attrs import frozen

from meshswarm.ids import NodeId
from meshswarm.model.network import Network
from meshswarm.model.stack import Owner


@frozen(kw_only=True)
class SetClockBack:
    """Set the log's time back from `from_ms` to the true time `to_ms`, with the times in all rows.

    Deadlines keep the time that they had left, and events keep their order. No row gets a new
    version.
    """

    from_ms: int
    to_ms: int
    since_ms: int
    """Earlier log times are taken to be right, and stay."""


@frozen(kw_only=True)
class SetDefaults:
    """Set the defaults for new stacks. No stack that exists changes."""

    standby: bool


@frozen(kw_only=True)
class LockCluster:
    """Let managers wait for an unlock key after each restart.

    Refused if the cluster is locked with another key than `replaces`.
    """

    key_id: str
    replaces: str = ""
    """The id of the present unlock key; empty if the cluster is not locked."""


@frozen(kw_only=True)
class UnlockCluster:
    """Let managers start without an unlock key again."""


LockCommand = LockCluster | UnlockCluster


# --- commands of controllers ----------------------------------------------------------------------


@frozen(kw_only=True)
class RecordOwners:
    """Record the stacks to which these objects belong. An object that has a stack keeps it."""

    owners: tuple[Owner, ...]


@frozen(kw_only=True)
class NumberNode:
    """Give a node the number from which its addresses follow; 0 takes the number away."""

    node_id: NodeId
    number: int


@frozen(kw_only=True)
class PutNetwork:
    """Create a network, or change its services or settings."""

    network: Network


@frozen(kw_only=True)
class ForgetNetwork:
    """Delete a network in which no task has an address."""

    name: str


NetworkCommand = ForgetNetwork | NumberNode | PutNetwork
