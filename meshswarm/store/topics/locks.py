"""Define the commands that lock and unlock a cluster. They belong to `store.commands.Simple`."""

from attrs import frozen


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
