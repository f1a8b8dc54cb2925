"""Define the calls between the primary of volume groups, its standbys, and clients."""

from collections.abc import Mapping

from attrs import Factory, field, frozen

from meshswarm.formats.codec import stored_as
from meshswarm.ids import NodeId

POLL, SEND, STATUS = "standby.poll", "standby.send", "standby.status"
"""The agents' methods. Standbys call the first two on the primary, and clients call the third."""

LIST_RETAINED = "standby.asides"
"""A client's call without a body. The answer is a list of `RetainedData`, the newest first."""

SNAPSHOT_SIZES = "standby.snapshot_sizes"
"""A client's call without a body. The answer has the bytes of each volume, by `SET/SNAPSHOT`."""

READ_RETAINED = "standby.read_aside"
"""A client's stream with an `RetainedOrder`. Each chunk has a piece of the volume's tar archive as
its payload. The last chunk has no payload, and the archive's length as its body."""

REMOVE_RETAINED = "standby.remove_aside"
"""A client's call with an `RetainedOrder`. It can be repeated."""


@frozen(kw_only=True)
class Holding:
    """The snapshots that a standby has of one volume group."""

    revision: int
    snapshots: tuple[str, ...]


@stored_as(groups="sets")
@frozen(kw_only=True)
class Poll:
    """A standby's question for the newest snapshots of some groups. The answer maps each group that
    is ready to a `Listing`."""

    node_id: NodeId
    groups: Mapping[str, Holding]


@frozen(kw_only=True)
class Listing:
    """The snapshots that the primary has of one volume group."""

    newest: str
    """The snapshot with all writes from before the poll."""
    snapshots: tuple[str, ...]


@stored_as(group_id="set_id")
@frozen(kw_only=True)
class SendOrder:
    """A standby's request for one snapshot, as the difference to `parent`."""

    node_id: NodeId
    group_id: str
    snapshot: str
    parent: str | None = None


@frozen(kw_only=True)
class CopyStatus:
    """A standby's present view of its copy. The answer to `STATUS` maps groups to these."""

    snapshot: str = ""
    """The newest snapshot from which tasks could start."""
    lag_ms: int | None = None
    """How long ago the copy was known to have all writes; None if that is not known."""
    received_bytes: int = 0
    """How much of the snapshot that is under way has arrived."""


Statuses = Mapping[tuple[str, NodeId], CopyStatus]
"""The status of copies, by the id of the volume group and the standby's node."""


@stored_as(group_id="set_id")
@frozen(kw_only=True)
class RetainedData:
    """A former primary's last data of a volume group."""

    id: str
    """Identifies it on its node."""
    group_id: str
    epoch: int
    volumes: tuple[str, ...]
    at_ms: int
    """Since when the node has retained it, by its wall clock."""
    size_bytes: int | None = None
    written_ms: int | None = None
    """The time of its last write. Both figures are None if it has too many files to look at."""
    sizes: Mapping[str, int] = field(default=Factory(dict), hash=False)
    """The share of each volume in `size_bytes`."""
    expires: bool = False
    """Whether its node deletes it after `REPLACED_DAYS`, as releases 0.5 and 0.6 do."""
    snapshot_label: str | None = None
    """The label of the kept snapshot that the data was; None if it was live data."""


@frozen(kw_only=True)
class RetainedOrder:
    """A client's request about retained data. Its key must be allowed to use each of `volumes`."""

    id: str
    volumes: tuple[str, ...]
    """The one volume to read; or all volumes of the retained data, to remove it."""
