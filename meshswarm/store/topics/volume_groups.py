"""Define the commands about volume groups, by who proposes them."""

from collections.abc import Mapping

from attrs import Factory, frozen

from meshswarm.formats.codec import stored_as
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import Change, CopyState, StandbyPolicy, Switch, TakeoverKind
from meshswarm.model.wal import Archive

# --- users --------------------------------------------------------------------------------------


@stored_as("MoveSet")
@frozen(kw_only=True)
class MoveVolumeGroup:
    """Move a volume group to a node without loss. Without a node, cancel the move."""

    id: str
    node_id: NodeId | None


@frozen(kw_only=True)
class AcceptLoss:
    """Let a standby take over in this takeover, however old its copy is."""

    id: str
    takeover: int


@stored_as("SeizeSet")
@frozen(kw_only=True)
class SeizeVolumeGroup:
    """Fence an unhealthy primary's tasks, and let a standby take over, however old its copy is."""

    id: str
    epoch: int


@stored_as("ReturnSet")
@frozen(kw_only=True)
class ReturnVolumeGroup:
    """Return to the data of this epoch on its former primary. The present data is retained."""

    id: str
    epoch: int


@frozen(kw_only=True)
class ConvertVolumeGroup:
    """Bring a volume group of release 0.6 into a mirror. Its tasks restart once, at the end."""

    id: str


@frozen(kw_only=True)
class KeepSnapshot:
    """Let the primary take a snapshot and keep it. The effect has the snapshot's name."""

    id: str
    label: str = ""
    stack: str = ""
    stack_revision: int = 0
    is_daily: bool = False


@frozen(kw_only=True)
class DropSnapshot:
    """Delete a kept snapshot."""

    id: str
    name: str


@frozen(kw_only=True)
class RestoreSnapshot:
    """Stop the group's tasks, and return to a kept snapshot. The present data is retained."""

    id: str
    name: str
    empties_newer: bool = False
    """Whether volumes that have joined the volume group since the snapshot may start empty."""


# --- controllers --------------------------------------------------------------------------------


@stored_as("ShapeSet")
@frozen(kw_only=True)
class ShapeVolumeGroup:
    """Create a volume group on `node_id`, or change its volumes, services or policy."""

    id: str
    node_id: NodeId
    policy: StandbyPolicy
    services: tuple[str, ...]
    changes: Mapping[str, Change] = Factory(dict)
    former_switches: tuple[Switch, ...] = ()
    notes_stranded: bool = False
    """Whether the snapshots of users are retained if the group ends by releasing its volumes."""
    is_mirrored: bool = False
    """Whether a new volume group is mirrored. A group that exists stays as it is."""


@frozen(kw_only=True)
class SetStandbys:
    """Name a volume group's standbys. The other nodes remove their copies."""

    id: str
    node_ids: tuple[NodeId, ...]


@stored_as(candidate="heir")
@frozen(kw_only=True)
class GuideStream:
    """Name a streamed group's failover candidate, and give its standbys addresses in a network."""

    id: str
    candidate: NodeId | None
    network: str
    ends_hold: bool = False
    """Whether new connections have waited long enough for a move."""


@frozen(kw_only=True)
class DoubtStreams:
    """Call no standby synchronous, after a recovery that may have lost a part of the log."""


@frozen(kw_only=True)
class BeginTakeover:
    """Begin a takeover. One for a lost primary replaces any other."""

    id: str
    kind: TakeoverKind
    target: NodeId | None = None
    last_seen_ms: int = 0
    cause: str = ""
    unheard_ms: int = 0
    was_unused: bool = False


@frozen(kw_only=True)
class NoteStopped:
    """Record that no task uses the group any more, so that its primary takes the last snapshot."""

    id: str
    takeover: int


@frozen(kw_only=True)
class CancelTakeover:
    """Let the primary's tasks start again. `message` says why a planned takeover has failed."""

    id: str
    takeover: int
    message: str = ""


@stored_as("SwitchOwner")
@frozen(kw_only=True)
class SwitchPrimary:
    """End a takeover: the node owns the volume group in a new epoch."""

    id: str
    takeover: int
    node_id: NodeId
    keeps_history: bool = False
    """Whether earlier takeovers stay on record. Release 0.4 kept only the last."""
    is_final: bool = False
    """Whether no later report may lower the loss."""
    notes_stranded: bool = False
    """Whether the group notes from now on which kept snapshots its primary lacks."""


@stored_as("CloseWayBack")
@frozen(kw_only=True)
class CloseFailback:
    """Record that the volume group's tasks have worked since its primary was lost."""

    id: str


# --- agents -------------------------------------------------------------------------------------


@stored_as("ReportOwner")
@frozen(kw_only=True)
class ReportPrimary:
    """Report that the primary has done the work of a revision, or why it cannot."""

    id: str
    node_id: NodeId
    revision: int
    obstacle: str = ""
    kept: tuple[str, ...] = ()
    """The kept snapshots that the primary has."""
    takeover: int = 0
    snapshot: str = ""
    """The last snapshot in this planned takeover."""
    positions: Mapping[str, int] = Factory(dict)
    """In a mirrored or streamed group, the position of each snapshot that is new in `kept`."""


@frozen(kw_only=True)
class ReportStandby:
    """Report the state of a standby's copy. With `takeover`, offer the snapshot for it."""

    id: str
    node_id: NodeId
    revision: int
    state: CopyState
    obstacle: str = ""
    takeover: int = 0
    snapshot: str = ""
    age_ms: int | None = None
    """How long ago the snapshot was known to have all writes; None if that is not known."""
    silent_ms: int = 0
    """How long ago the standby last heard the primary."""


@frozen(kw_only=True)
class ReportStartCheck:
    """Report whether a node could start the services of a volume group."""

    id: str
    node_id: NodeId
    obstacle: str = ""
    """The service that could not start, and why, as in `shop_db: there is ...`; "" if all can."""


@frozen(kw_only=True)
class ReportDropped:
    """Report that a former standby or primary has removed its copy."""

    id: str
    node_id: NodeId


@frozen(kw_only=True)
class ReportFenced:
    """Report that an unhealthy primary has renewed no lease for longer than a lease lasts."""

    id: str
    node_id: NodeId
    takeover: int
    cut_ago_ms: int = 0
    """For how long its tasks are known to have been cut off."""


@frozen(kw_only=True)
class ReportLastWrite:
    """Report that a former primary has retained the data of a lost epoch."""

    id: str
    node_id: NodeId
    epoch: int
    written_ms: int | None
    """The last write on its disk, by its wall clock. Only release 0.5 sends a time."""


@frozen(kw_only=True)
class ReportMirror:
    """End a round of a mirrored group, and name the standbys that have every synced write."""

    id: str
    node_id: NodeId
    round: int
    synchronous: tuple[NodeId, ...]


@frozen(kw_only=True)
class ReportConversion:
    """Report how far the primary has got with the conversion that began at `began_ms`."""

    id: str
    node_id: NodeId
    began_ms: int
    positions: Mapping[str, int] = Factory(dict)
    is_copied: bool = False
    """Whether a last pass would be short. If not, stopped tasks start again."""
    takeover: int = 0
    """The takeover in which the mirror has got all data, which ends the conversion."""
    failure: str = ""
    """Why the primary gives the conversion up."""


@frozen(kw_only=True)
class ReportSync:
    """End a round, and name the standby that has every confirmed commit from now on."""

    id: str
    node_id: NodeId
    round: int
    sync: NodeId | None


@frozen(kw_only=True)
class ReportServer:
    """Report that the primary's PostgreSQL takes connections, and what no copy protects."""

    id: str
    node_id: NodeId
    revision: int
    remarks: tuple[str, ...] = ()


@frozen(kw_only=True)
class ReportArchive:
    """Report how much WAL the primary has sent to the repository."""

    id: str
    node_id: NodeId
    revision: int
    archive: Archive


UserGroupCommand = (
    MoveVolumeGroup
    | AcceptLoss
    | KeepSnapshot
    | DropSnapshot
    | RestoreSnapshot
    | SeizeVolumeGroup
    | ReturnVolumeGroup
    | ConvertVolumeGroup
)
GroupReport = (
    ReportPrimary
    | ReportStandby
    | ReportStartCheck
    | ReportDropped
    | ReportFenced
    | ReportLastWrite
    | ReportMirror
    | ReportConversion
    | ReportSync
    | ReportServer
    | ReportArchive
)
VolumeGroupCommand = (
    UserGroupCommand
    | GroupReport
    | ShapeVolumeGroup
    | SetStandbys
    | GuideStream
    | DoubtStreams
    | BeginTakeover
    | NoteStopped
    | CancelTakeover
    | SwitchPrimary
    | CloseFailback
)
