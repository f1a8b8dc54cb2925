"""Define backups in a restic repository: the cluster's plan, each backup, and each restore.

`docs/internals/backups.md` explains how the parts work together.
"""

from collections.abc import Mapping
from datetime import UTC, datetime
from enum import Enum

from attrs import Factory, field, frozen
from attrs.validators import and_, ge, le, matches_re

from meshswarm.ids import NodeId, Version
from meshswarm.model.oom_scores import EXPENDABLE
from meshswarm.model.postgres import Goal, Recovery
from meshswarm.model.preview import Preview
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume_transfer import staged_name

PLAN = "plan"
"""The key of the only plan."""

SEALED_REPOSITORY = "meshswarm backup repository"
"""The name under which the repository's credentials are sealed. No secret can have it."""

EXCLUDE = "meshswarm.backup.exclude"
"""The label of a service that lists, with commas, its volumes and paths that get no backup.
`VOLUME/FOLDER` stands for the content of a folder, and `:/PATH` for an unnamed volume."""

DRILL = "meshswarm.backup.drill"
"""The label that says whether a drill starts the service: `true` or `false`."""

TRIAL = "meshswarm.backup.trial"
"""The label of a temporary service that runs on restored data. Its value is the restore's id."""

REHEARSE = "meshswarm.rehearse"
"""The label of a service with `update: auto` that says whether its new images are rehearsed
first: `true` or `false`. Without the label, they are if a migration changes."""

REHEARSAL = "meshswarm.rehearsal"
"""The label of a snapshot that exists only for a rehearsal."""

MAX_KEEP = 100
"""How many backups each rule of a `Keep` may ask for."""

REPLACED_DAYS = 30
"""How long a failback is offered. Nodes on release 0.6 delete replaced data after this time."""

OPEN_MS = 60_000
"""How long a copy stays open after its client last renewed it."""

LOWEST_PRIORITY = -(2**31)

LEAST_SHARES = 2
"""The lowest weight of a container among those that compete for the CPUs."""

YIELDING = {"oom_score_adj": EXPENDABLE, "oom_kill_disable": False, "cpu_shares": LEAST_SHARES}
"""The options with which a container on a copy leaves memory and CPUs to all others."""

_AMOUNT = and_(ge(0), le(MAX_KEEP))


@frozen(kw_only=True)
class Keep:
    """The backups that stay: the last ones, and the newest of some days, weeks and months."""

    last: int = field(default=3, validator=_AMOUNT)
    daily: int = field(default=7, validator=_AMOUNT)
    weekly: int = field(default=4, validator=_AMOUNT)
    monthly: int = field(default=6, validator=_AMOUNT)


@frozen(kw_only=True)
class BackupPlan:
    """Where and when the cluster makes its backups."""

    repository: str
    """The repository's address for people, without a password."""
    repository_id: str
    series: str
    """Marks the backups of this cluster, and of the clusters that were restored from it."""
    sealed: bytes = field(repr=False)
    """The `Credentials`, encrypted like a secret."""
    key_id: str
    schedule: str = "0 4 * * *"
    """A cron expression; empty if only `backup run` makes backups."""
    drills: str = "0 6 * * 0"
    """A cron expression; empty if only `backup drill` makes drills."""
    timezone: str = "UTC"
    keep: Keep | None = Keep()
    """None if the cluster never deletes anything from the repository."""
    is_enabled: bool = True
    """Whether the schedules apply."""
    is_held: bool = False
    """Whether the cluster was restored, and the original one may still run. Then it sends no
    alerts, starts no scheduled jobs and does not write to the repository."""
    since_ms: int = 0
    """When the schedules began to apply."""
    drilled_at_ms: int = 0
    version: Version = field(default=Version(0))


class PartKind(Enum):
    """The content of one snapshot in the repository."""

    DATA = "data"
    """A volume, or a path of a host."""
    IMAGES = "images"
    STATE = "state"


@frozen(kw_only=True)
class Part:
    """One snapshot of a backup, or the reason why it was not made."""

    kind: PartKind
    name: str
    """The volume or path; for the other kinds, the kind's value."""
    node: str = ""
    """The name of the node that was read; empty for data that the nodes share."""
    slots: tuple[str, ...] = ()
    """The slots that had this data, as `SERVICE.SLOT`."""
    snapshot: str = ""
    """The id in the repository; empty if the part has failed."""
    is_archive: bool = False
    """Whether the snapshot has one tar file, because only the engine could read the volume."""
    size_bytes: int = 0
    added_bytes: int = 0
    """How much of it the repository did not have."""
    has_shrunk: bool = False
    """Whether it has lost nearly all of its size since the last part that had not."""
    is_torn: bool = False
    """Whether files changed while they were read, so that they may not fit together."""
    failure: str = ""
    target: str = ""
    """For an unnamed volume, its path in the container."""
    recovery: Recovery | None = None
    """For an archived database, how its WAL turns the snapshot into this backup's data."""
    arch: str = ""
    """For PostgreSQL's files, the CPU architecture that wrote them. Empty before release 0.6."""

    @property
    def title(self) -> str:
        """Return the part as the subject of a sentence."""
        if self.kind is not PartKind.DATA:
            return f"the {self.name}"
        return f"{self.name} on {self.node}" if self.node else self.name

    @property
    def key(self) -> tuple[PartKind, str, str]:
        """Return what is unique among the parts of one backup."""
        return self.kind, self.name, self.node if self.kind is PartKind.DATA else ""


@frozen(kw_only=True)
class Backup:
    """One backup of the whole cluster."""

    id: str
    """The time of its start, such as `20300131T040000Z`."""
    started_at_ms: int
    ended_at_ms: int = 0
    """0 while the backup is under way."""
    accepts_sizes: bool = False
    """Whether a user has said that data which has shrunk is as it should be."""
    parts: tuple[Part, ...] = ()
    failure: str = ""
    """Why the backup ended early."""
    untidy: str = ""
    """Why old backups could not be removed afterwards."""
    version: Version = field(default=Version(0))

    @property
    def failures(self) -> list[str]:
        """Return a sentence for each thing that is missing from the backup."""
        parts = (f"{part.title}: {part.failure}" for part in self.parts if part.failure)
        return [self.failure, *parts] if self.failure else list(parts)

    @property
    def summary(self) -> str:
        """Return the first failure with the number of the others; "" if there are none."""
        first, *others = self.failures or [""]
        return f"{first} (and {len(others)} more)" if others else first

    @property
    def is_whole(self) -> bool:
        """Return whether the backup has ended with all its parts."""
        return bool(self.ended_at_ms) and not self.failures

    @property
    def order(self) -> tuple[int, str]:
        """The key that sorts backups by age. The date in an id stays when a clock is corrected."""
        return self.started_at_ms, self.id


@frozen(kw_only=True)
class Import:
    """A command that reads a dump into a service, before that service gets traffic."""

    service: str
    command: tuple[str, ...]


class OriginKind(Enum):
    """A place on a node where a copy lies. Each member says what the key of such a copy is."""

    SNAPSHOT = "snapshot"
    """A kept snapshot in the pool: `SET/NAME`."""
    ASIDE = "aside"
    """Replaced data in the pool: the id of the retained data."""
    REPLACED = "replaced"
    """Replaced data beside its volume or path: the id of the transfer."""
    FILE = "file"
    """A backup file that the node keeps: its name."""
    UPLOAD = "upload"
    """A file that a client has sent: the id of the upload."""


@frozen(kw_only=True)
class Origin:
    """A copy of data that is not in the repository."""

    kind: OriginKind
    node_id: NodeId
    key: str = field(validator=matches_re(r"\w[\w.-]{0,254}(/\w[\w.-]{0,254})?"))
    at_ms: int
    """The time of the data; 0 if it is not known."""


@frozen(kw_only=True)
class TrialResult:
    """How one service has fared in a rehearsal."""

    service: str
    took_ms: int = 0
    """The time from its start until it had completed, or was ready."""
    failure: str = ""


@frozen(kw_only=True)
class Rehearsal:
    """A release that runs on the data of an opening."""

    specs: tuple[ServiceSpec, ...]
    migrations: tuple[str, ...] = ()
    """The services that must complete."""
    results: tuple[TrialResult, ...] = ()
    """The services that have run, in their order. None starts after a failure."""


@frozen(kw_only=True)
class Opening:
    """The use of staged data by a client. The data is removed afterwards."""

    stack: str = ""
    """The stack whose keys may enter the trial."""
    is_idle: bool = False
    """Whether the trial only waits, instead of running the service's program."""
    until_ms: int = 0
    """When the copy is closed, unless its client renews it."""
    is_ready: bool = False
    remark: str = ""
    """The facts about the trial that the user must know."""
    rehearsal: Rehearsal | None = None
    preview: Preview | None = None
    """Set if `stack` itself runs on the data. Its rehearsal then has no services."""


class RestorePhase(Enum):
    """How far a restore is. A new leader takes an open restore back to `FETCHING`."""

    FETCHING = "fetching"
    TRYING = "trying"
    """Temporary services run on the fetched data, without a network."""
    SWAPPING = "swapping"
    """A transfer of volumes puts the data in place."""
    CLEANING = "cleaning"
    LEFT = "left"
    """The restore has ended, but its node was away and still has staged data."""
    OVER = "over"

    @property
    def is_open(self) -> bool:
        """Return whether the restore has touched neither a running task nor its data."""
        return self in (RestorePhase.FETCHING, RestorePhase.TRYING)


@frozen(kw_only=True)
class Restore:
    """The transfer of data from a copy to a node. A drill or an opening then discards the data."""

    id: str
    title: str
    """The services or the data, for people."""
    backup: str
    """The name of the copy."""
    node_id: NodeId
    is_drill: bool = False
    parts: tuple[Part, ...] = ()
    empties: tuple[str, ...] = ()
    """The volumes and paths that start empty."""
    folders: Mapping[str, str] = Factory(dict)
    """The path on the host of each name whose data lies outside the engine."""
    replaces: NodeId | None = None
    """The lost node whose slots get the data."""
    slots: tuple[str, ...] = ()
    """The slots that use the data."""
    trials: tuple[str, ...] = ()
    """The slots that are started on the data first. A drill without any only reads the data."""
    imports: tuple[Import, ...] = ()
    phase: RestorePhase = RestorePhase.FETCHING
    attempt: int = 0
    failure: str = ""
    started_at_ms: int = 0
    ended_at_ms: int = 0
    origin: Origin | None = None
    """None for a backup in the repository."""
    sources: Mapping[str, str] = Factory(dict)
    """The name that a part has in the copy, where that differs."""
    paths: Mapping[str, tuple[str, ...]] = Factory(dict)
    """The only files and folders of a part that are restored, relative to its volume."""
    opening: Opening | None = None
    is_joint: bool = False
    """Whether the trials run together, in their order, on an internal network."""
    goal: Goal | None = None
    """How far the WAL of databases is replayed; None for the end of the backup."""
    version: Version = field(default=Version(0))

    @property
    def names(self) -> tuple[str, ...]:
        """Return the volumes and paths that get new content."""
        return (*(part.name for part in self.parts if part.kind is PartKind.DATA), *self.empties)

    @property
    def staging(self) -> str:
        """Return the id of this attempt's data, which is also the id of its transfer."""
        return f"{self.id}-{self.attempt}"

    @property
    def swaps(self) -> bool:
        """Return whether the data replaces live data."""
        return not self.is_drill and self.opening is None

    @property
    def is_opened(self) -> bool:
        """Return whether the staged data is ready for its client."""
        return self.phase.is_open and self.opening is not None and self.opening.is_ready

    @property
    def rehearsal(self) -> Rehearsal | None:
        """Return the release that runs on the data, if this is a rehearsal."""
        return self.opening.rehearsal if self.opening else None

    @property
    def preview(self) -> Preview | None:
        """Return the preview that runs on the data, if this is one."""
        return self.opening.preview if self.opening else None

    def staged(self, name: str) -> str:
        """Return the volume or path that this attempt fills. A preview's volumes are its own."""
        return name if self.preview else staged_name(self.folders.get(name, name), self.staging)

    @property
    def is_blank(self) -> bool:
        """Return whether this is the rehearsal of a stack that has no data to copy."""
        return self.rehearsal is not None and not self.parts

    @property
    def work(self) -> str:
        """Return the noun for this kind of work."""
        if self.rehearsal is not None:
            return "preview" if self.preview else "rehearsal"
        return "drill" if self.is_drill else "opening" if self.opening else "restore"

    def source_of(self, name: str) -> str:
        """Return the name that a part has in the copy."""
        return self.sources.get(name, name)

    @property
    def is_over(self) -> bool:
        """Return whether the restore has its result."""
        return self.phase in (RestorePhase.LEFT, RestorePhase.OVER)


def backup_id(started_at_ms: int) -> str:
    """Return the id of the backup that starts at this time."""
    return f"{datetime.fromtimestamp(started_at_ms // 1_000, UTC):%Y%m%dT%H%M%SZ}"


def trial_name(slot: str, restore_id: str) -> str:
    """Return the name of the temporary service that stands in for a slot."""
    return f"{slot.rpartition('.')[0][-45:].lstrip('_.-')}-trial-{restore_id}"


def trial_files(row: Restore) -> str:
    """Return the start of the names of the configs and secrets that only this trial has."""
    return (
        f"{row.opening.stack}_trial-{row.id}-"
        if row.rehearsal and row.opening
        else f"trial-{row.id}-"
    )


def is_inner_path(path: str) -> bool:
    """Return whether the path is relative, normalised, and stays below its folder."""
    is_text = len(path) <= 4_096 and "\0" not in path
    return is_text and all(part not in ("", ".", "..") for part in path.split("/"))
