"""Define the calls with which clients ask nodes about their volume groups."""

from collections.abc import Mapping

from attrs import Factory, field, frozen

from meshswarm.formats.codec import stored_as
from meshswarm.ids import NodeId

STATUS = "standby.status"
"""A client's call without a body. The answer has a standby's `CopyStatus` for each group."""

CONVERT_RETAINED = "standby.convert_retained"
"""An admin's stream. The node brings its retained data from a pool of release 0.6 into its pool of
images. The body lists the groups whose data stays, because they are not converted and may return to
it. Each chunk has the id of one converted part as its body."""

LIST_RETAINED = "standby.asides"
"""A client's call without a body. The answer is a list of `RetainedData`, the newest first."""

SNAPSHOT_SIZES = "standby.snapshot_sizes"
"""A client's call without a body. The answer has the bytes of each volume, by `SET/SNAPSHOT`."""

"""A client's stream with an `RetainedOrder`. Each chunk has a piece of the volume's tar archive as
its payload. The last chunk has no payload, and the archive's length as its body."""

REMOVE_RETAINED = "standby.remove_aside"
"""A client's call with an `RetainedOrder`. It can be repeated."""


@frozen(kw_only=True)
class CopyStatus:
    """A standby's present view of its copy. The answer to `STATUS` maps groups to these."""

    snapshot: str = ""
    """The newest snapshot from which tasks could start."""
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
    is_unconverted: bool = False
    """Whether it lies in a pool of release 0.6."""


@frozen(kw_only=True)
class RetainedOrder:
    """A client's request about retained data. Its key must be allowed to use each of `volumes`."""

    id: str
    volumes: tuple[str, ...]
    """The one volume to read; or all volumes of the retained data, to remove it."""
