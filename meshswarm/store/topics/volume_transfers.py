"""Define the commands that begin, advance and end transfers of volumes."""

from attrs import frozen

from meshswarm.formats.codec import stored_as
from meshswarm.ids import NodeId
from meshswarm.model.volume_transfer import TransferKind, TransferPhase


@stored_as(retains="keeps_aside")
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
    retains: bool = False
    """Whether a restore retains the data that it replaces."""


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
