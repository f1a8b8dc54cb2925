"""Define backups of volumes: what a job saves, the files that nodes keep, and requests for them."""

import re
from datetime import UTC, datetime

from attrs import field, frozen
from attrs.validators import and_, ge, le, matches_re

from meshswarm.errors import Invalid
from meshswarm.ids import NodeId, TaskId

MAKE, KEEP, LIST = "backup.make", "backup.keep", "backup.list"
READ, REMOVE = "backup.read", "backup.remove"
STAGE, PUT, DISCARD = "restore.stage", "restore.put", "restore.discard"
"""The methods of agents."""

PIECES_IN_FLIGHT = 8

SILENCE_S = 600.0
"""How long an upload may stand still before it is given up."""

MAX_KEPT_BACKUPS = 1_000
"""How many backups of one volume a schedule may keep."""

TIMEOUT_S = 6 * 3_600.0
"""How long a scheduled backup, or the command before any backup, may take by default."""

VOLUME_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,199}")
"""The names that engines allow, if they leave space for a time in a file's name."""

BACKUP_NAME = re.compile(rf"({VOLUME_NAME.pattern})-([0-9]{{8}}T[0-9]{{6}}Z)-([0-9]{{1,12}})")
"""The name of a kept backup: the volume, the start of the run, and the number of the run."""


@frozen(kw_only=True)
class BackupSpec:
    """The backup that each run of a job makes. Such a run has no tasks."""

    volume: str = field(validator=matches_re(VOLUME_NAME))
    """The volume's name at the engine."""
    before: tuple[str, ...] = ()
    """The command that must succeed first, in a running task of `service`."""
    service: str | None = None
    keep: int = field(default=7, validator=and_(ge(1), le(MAX_KEPT_BACKUPS)))
    node: str | None = None
    """The name of the node whose volume is saved; None for the only node that has it."""
    to: str | None = None
    """The name of the node that keeps the backups; None for the node with the data."""
    restore: tuple[str, ...] = ()
    """The command that imports the dump after a restore, before `service` gets traffic."""
    rebuilds: tuple[str, ...] = ()
    """The volumes and paths of `service` that start empty for that command."""


@frozen(kw_only=True)
class BackupSource:
    """The request for a new backup, to the node with the data."""

    node_id: NodeId
    volume: str = field(validator=matches_re(VOLUME_NAME))
    before: tuple[str, ...] = ()
    task_id: TaskId | None = None
    """The task in which `before` runs."""
    timeout_s: float = TIMEOUT_S


@frozen(kw_only=True)
class KeepOrder:
    """The request to fetch a new backup, keep it under `name`, and remove the oldest ones."""

    name: str = field(validator=matches_re(BACKUP_NAME))
    source: BackupSource
    keep: int = field(validator=ge(1))


@frozen(kw_only=True)
class KeptBackup:
    """A backup file that a node keeps."""

    name: str
    size_bytes: int
    path: str


@frozen(kw_only=True)
class Upload:
    """The upload of a backup for a restore."""

    id: str = field(validator=matches_re("[a-z0-9]{1,32}"))
    """The id that the restore's transfer will have."""
    volume: str = field(validator=matches_re(VOLUME_NAME))
    force: bool = False
    """Whether the volume may exist already."""
    piece: int = 0
    """The number of the piece that a call brings."""


def backup_name(volume: str, started_at_ms: int, run: int) -> str:
    """Return the name of a run's backup. Each attempt of the run gets the same name."""
    return f"{volume}-{datetime.fromtimestamp(started_at_ms // 1_000, UTC):%Y%m%dT%H%M%SZ}-{run}"


def name_parts(name: object) -> tuple[str, str, int]:
    """Return the volume, time and run in a backup's name. They sort from old to new.

    :raises Invalid: if this is not the name of a backup.
    """
    found = BACKUP_NAME.fullmatch(name) if isinstance(name, str) else None
    if found is None:
        raise Invalid(f"{name!r:.100} is not the name of a kept backup", hint="meshswarm backup ls")
    return found[1], found[2], int(found[3])
