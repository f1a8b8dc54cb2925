"""Define the calls between the owner of volume sets, its standbys, and clients."""

from collections.abc import Mapping

from attrs import frozen

from meshswarm.ids import NodeId

POLL, SEND, STATUS = "standby.poll", "standby.send", "standby.status"
"""The agents' methods. Standbys call the first two on the owner, and clients call the third."""


@frozen(kw_only=True)
class Holding:
    """The snapshots that a standby has of one set."""

    revision: int
    snapshots: tuple[str, ...]


@frozen(kw_only=True)
class Poll:
    """A standby's question for the newest snapshots of some sets. The answer maps each set that is
    ready to a `Listing`."""

    node_id: NodeId
    sets: Mapping[str, Holding]


@frozen(kw_only=True)
class Listing:
    """The snapshots that the owner has of one set."""

    newest: str
    """The snapshot with all writes from before the poll."""
    snapshots: tuple[str, ...]


@frozen(kw_only=True)
class SendOrder:
    """A standby's request for one snapshot, as the difference to `parent`."""

    node_id: NodeId
    set_id: str
    snapshot: str
    parent: str | None = None


@frozen(kw_only=True)
class CopyStatus:
    """A standby's present view of its copy. The answer to `STATUS` maps sets to these."""

    snapshot: str = ""
    """The newest snapshot from which tasks could start."""
    lag_ms: int | None = None
    """How long ago the copy was known to have all writes; None if that is not known."""
    received_bytes: int = 0
    """How much of the snapshot that is under way has arrived."""
