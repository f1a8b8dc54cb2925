"""Define what a cluster chooses for a new stack whose file does not say."""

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
