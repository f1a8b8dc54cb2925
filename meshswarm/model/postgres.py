"""Define what nodes and backups know of a PostgreSQL whose WAL is streamed or archived.

A *position* is a place in the WAL (an LSN) as a number of bytes.
"""

from collections.abc import Mapping

from attrs import Factory, field, frozen
from attrs.validators import matches_re

from meshswarm.formats.codec import stored_as
from meshswarm.ids import NodeId
from meshswarm.model.network import NetworkUse
from meshswarm.model.registry import NeededImage
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Task

FOLLOW = "standby.follow"
"""A standby's call with an `Ask`. The primary answers with a `Source` as payload, if it has one."""

EXAMINE = "standby.examine"
"""A client's call with an `Examination`. The node raises `Conflict` if it finds a fault. From
release 0.6 on, it answers with the change of glibc in words, or with an empty string."""

HELP = "meshswarm help postgres"


@frozen(kw_only=True)
class Server:
    """Everything that another server needs to replay a database's WAL."""

    image: NeededImage
    folder: str = field(validator=matches_re(r"(?!/)(?!(.*/)?\.\.(/|$)).+"))
    """`PGDATA`, relative to the volume."""
    uid: int
    gid: int
    system: int
    """The identifier that `initdb` gave the database."""
    settings: Mapping[str, str] = field(default=Factory(dict), hash=False)
    """The settings in which a replaying server must agree with the primary."""
    files: str = ""
    """The digest of the configuration files in `PGDATA`, which the WAL does not have."""

    @property
    def user(self) -> str:
        """Return the primary of the files, as engines name a user."""
        return f"{self.uid}:{self.gid}"


@stored_as(group_id="set_id")
@frozen(kw_only=True)
class Ask:
    """A standby's question how to follow the primary's server."""

    node_id: NodeId
    group_id: str
    revision: int
    files: str = ""
    """The digest of the configuration files that the standby has."""
    is_well: bool = True
    """Whether the standby knows of nothing that keeps its server from following."""


@frozen(kw_only=True)
class Source:
    """The primary's answer to an `Ask`."""

    server: Server
    task: Task | None = None
    """The task that runs the server; None while no server runs."""
    networks: tuple[NetworkUse, ...] = ()
    port: int = 0
    password: str = field(default="", repr=False)
    files: Mapping[str, bytes] | None = field(default=None, repr=False)
    """The configuration files; None if the standby has them already."""
    labels: Mapping[str, str] = Factory(dict)
    """The labels of the volume."""
    forks: tuple[tuple[int, int], ...] = ()
    """Each earlier timeline, with the position at which it ended."""
    position: int = 0
    is_linked: bool = False
    """Whether the standby's server receives WAL."""
    is_counted: bool = False
    """Whether commits wait for the standby, so that it must not give up its data."""


@frozen(kw_only=True)
class Mark:
    """A position at which a recovery can stop."""

    position: int
    flushed: int
    """The end of the WAL that such a recovery needs."""
    timeline: int
    at_ms: int
    forks: tuple[tuple[int, int], ...] = ()
    system: int = 0
    commits: str = ""
    """A text that changes with each later commit."""


@frozen(kw_only=True)
class Recovery:
    """The facts needed to restore a backup from its *base*, a copy of a running server's files."""

    server: Server
    line: str
    """The line of the archive that has the WAL."""
    label: str
    """The content of the file `backup_label`; empty if the base is a snapshot of one instant, which
    has its own WAL."""
    start: int
    based_ms: int
    """When the base was made. Later backups share it."""
    position: int = 0
    at_ms: int = 0
    """The time at `position`, where the backup ends."""


@frozen(kw_only=True)
class Goal:
    """Where a restore ends, in place of the end of its backup. By default it takes all WAL."""

    at_ms: int = 0
    position: int = 0
    """Takes precedence over `at_ms`, which is then only displayed."""
    snapshot: str = ""
    """The name of the kept snapshot at `position`, if its volume group is about to return to it."""


@frozen(kw_only=True)
class Examination:
    """The question whether a task can have `standby: postgres`."""

    volume: str
    task: TaskSpec
    former: NeededImage | None = None
    """The image with which the data has run so far."""
    only_library: bool = False
    """Whether only the C libraries of the two images are compared, as for any PostgreSQL."""
