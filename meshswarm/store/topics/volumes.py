"""Define the commands about the volumes that bind slots to nodes, and about their transfers."""

from collections.abc import Mapping

from attrs import Factory, frozen

from meshswarm.ids import Index, NodeId, ServiceId
from meshswarm.model.volume import DatabaseUse
from meshswarm.model.volume_transfer import TransferKind, TransferPhase

# --- volumes that bind slots to nodes -------------------------------------------------------------


@frozen(kw_only=True)
class HoldVolumes:
    """Record which volumes a slot's task has used on its node.

    Refused if a later task of the slot is known, or if a user has released the volumes since.
    """

    service: str
    slot: str
    node_id: NodeId
    names: tuple[str, ...]
    placed_at: Index
    unnamed_of: ServiceId | None = None
    elsewhere: Mapping[str, NodeId] = Factory(dict)
    unnamed_left: Mapping[NodeId, ServiceId] = Factory(dict)
    unnamed_removed: tuple[tuple[NodeId, ServiceId], ...] = ()
    database: DatabaseUse | None = None


@frozen(kw_only=True)
class BindPaths:
    """Bind a slot to the node whose host has data at these paths, before its first task starts.

    The service need not exist yet. A path that the slot has used already keeps its node.
    """

    service: str
    slot: int
    node_id: NodeId
    paths: tuple[str, ...]
    volumes: tuple[str, ...] = ()
    """Volumes of the node's engine, which bind the slot like the paths."""
    has_unnamed: bool = False
    """Whether a container of Compose on the node has unnamed volumes for the slot."""


@frozen(kw_only=True)
class ForgetVolumes:
    """Let slots start on other nodes, without the data in these volumes.

    The unnamed volumes of a slot have the slot's name, `SERVICE.SLOT`. Refused if no slot is bound
    to one of the volumes. Without `force`, also refused if a task runs with one of them on a node
    that is ready and not drained.
    """

    node_id: NodeId
    names: tuple[str, ...]
    force: bool = False
    if_unused: bool = False
    """Whether to refuse for every task on the node that has not ended, even before it runs."""


VolumeCommand = BindPaths | ForgetVolumes | HoldVolumes


# --- transfers ------------------------------------------------------------------------------------


@frozen(kw_only=True)
class BeginTransfer:
    """Begin a transfer. Repeating the command renews the deadline of a backup."""

    id: str
    kind: TransferKind
    names: tuple[str, ...]
    source: NodeId
    target: NodeId
    replaces: NodeId | None = None
    """In a restore, the lost node whose slots get the restored volumes."""
    merges: tuple[str, ...] = ()
    """In a move, the volumes whose files are added to those that the target has."""


@frozen(kw_only=True)
class CancelTransfer:
    """Give a transfer up, or end a backup. `force` also gives up a half-done restore."""

    id: str
    force: bool = False


@frozen(kw_only=True)
class AdvanceTransfer:
    """End `phase` on the leader's behalf; with a `failure`, give the transfer up."""

    id: str
    phase: TransferPhase
    failure: str = ""


@frozen(kw_only=True)
class ClaimTransfer:
    """Begin the next attempt at a phase. An agent touches no volume before this is committed.

    From then on, reports of earlier attempts are refused.
    """

    id: str
    node_id: NodeId
    phase: TransferPhase
    attempt: int


@frozen(kw_only=True)
class ReportTransfer:
    """Report an attempt's progress or result. The end of a move's copying switches the holder."""

    id: str
    node_id: NodeId
    phase: TransferPhase
    attempt: int
    size_bytes: int = 0
    """The volumes' size when checking, and the bytes that have arrived when copying."""
    is_done: bool = False
    warning: str = ""
    obstacle: str = ""
    is_lasting: bool = False
    """Whether another attempt would meet the same obstacle."""
    keeps_running: bool = False
    """Whether the check has found that the restored files can be replaced while the tasks run."""


TransferCommand = BeginTransfer | CancelTransfer | AdvanceTransfer | ClaimTransfer | ReportTransfer
