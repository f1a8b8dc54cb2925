"""Define the settings of the whole cluster: its defaults for new stacks, and its lock."""

from attrs import frozen

from meshswarm.ids import Version

DEFAULTS = "defaults"
"""The key of the only row."""


@frozen(kw_only=True)
class ClusterDefaults:
    """The defaults for stacks that do not exist yet. Without this row, all are off."""

    standby: bool = False
    """Whether a new stack is protected as with `standby: auto`."""
    version: Version = Version(0)


@frozen(kw_only=True)
class ClusterLock:
    """The demand that managers encrypt their data keys with an unlock key, which is on no disk."""

    key_id: str
    """Derived from the unlock key, which it does not reveal."""
    since_ms: int = 0
    version: Version = Version(0)
