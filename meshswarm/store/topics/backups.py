"""Define the commands about backups in a repository, and about restores from them."""

from attrs import frozen

from meshswarm.ids import NodeId
from meshswarm.model.backup import BackupPlan, Part, Restore, RestorePhase, TrialResult
from meshswarm.model.preview import PreviewPolicy
from meshswarm.model.wal import ArchivedVolume


@frozen(kw_only=True)
class PutBackupPlan:
    """Store the plan. With another repository, the cluster forgets the backups in the old one."""

    plan: BackupPlan


@frozen(kw_only=True)
class BeginBackup:
    """Begin a backup. The command's effect names its id."""

    accepts_sizes: bool = False


@frozen(kw_only=True)
class RecordPart:
    """Add a part to a backup that is under way."""

    backup: str
    part: Part


@frozen(kw_only=True)
class EndBackup:
    """End a backup; with a `failure`, before it has all its parts."""

    id: str
    failure: str = ""
    untidy: str = ""


@frozen(kw_only=True)
class ForgetBackups:
    """Drop these backups from the list, and note the snapshots that the repository has lost."""

    ids: tuple[str, ...] = ()
    lost: tuple[str, ...] = ()


@frozen(kw_only=True)
class BeginRestores:
    """Begin restores, or the drills that take the place of all earlier drills."""

    restores: tuple[Restore, ...]


@frozen(kw_only=True)
class AdvanceRestore:
    """Take a restore to `phase`, if `attempt` is the present one. `FETCHING` begins the next."""

    id: str
    attempt: int
    phase: RestorePhase
    failure: str = ""


@frozen(kw_only=True)
class MarkOpened:
    """Note that the present attempt has made a copy ready for its client."""

    id: str
    attempt: int
    remark: str = ""
    results: tuple[TrialResult, ...] = ()


@frozen(kw_only=True)
class RenewOpening:
    """Keep a copy open for another `OPEN_MS`."""

    id: str


@frozen(kw_only=True)
class CloseRestore:
    """Close a copy, or cancel a restore that has replaced nothing yet."""

    id: str
    reason: str = ""
    """Why a preview ends before its time."""


@frozen(kw_only=True)
class OpenPreview:
    """Begin a preview with its clone, or renew its time. The effect has the id of its opening."""

    name: str
    policy: PreviewPolicy


@frozen(kw_only=True)
class EndHold:
    """End the hold of a restored cluster that has no repository."""


@frozen(kw_only=True)
class RecordArchive:
    """Store a node's report on the archive of its volume, if the row's round is the present one."""

    node_id: NodeId
    row: ArchivedVolume


@frozen(kw_only=True)
class ForgetArchive:
    """Forget the archive of a volume whose WAL is no longer sent."""

    volume: str


BackupCommand = (
    PutBackupPlan
    | BeginBackup
    | RecordPart
    | EndBackup
    | ForgetBackups
    | BeginRestores
    | AdvanceRestore
    | MarkOpened
    | RenewOpening
    | CloseRestore
    | OpenPreview
    | EndHold
    | RecordArchive
    | ForgetArchive
)
