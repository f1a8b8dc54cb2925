"""Define the calls with which agents write to a restic repository and read from it."""

from collections.abc import Mapping

from attrs import Factory, field, frozen

from meshswarm.formats.codec import stored_as
from meshswarm.ids import ServiceId, TaskId
from meshswarm.model.backup import Part, Restore
from meshswarm.model.registry import NeededImage
from meshswarm.model.wal import ArchivedVolume

OPEN, CHECK, UNLOCK = "repository.open", "repository.check", "repository.unlock"
SAVE, FETCH = "repository.save", "repository.fetch"
EXECUTE, DISCARD = "repository.execute", "repository.discard"
"""The methods of agents. Each is a stream, so that its work ends when its caller is gone."""

SHIP, RELEASE = "repository.ship", "repository.release"
"""Such streams. The first takes a `ShipOrder`, and the second the `ArchivedVolume` whose server
need no longer keep WAL."""

READ_COPY, READ_OPENED = "copy.read", "copy.read_opened"
"""Streams with a `ReadOrder`. The first sends a copy to the node that stages it, and the second
sends staged data to a client. The last chunk has the length of the archive as its body."""

LIST_REPLACED, REMOVE_REPLACED = "copy.list_replaced", "copy.remove_replaced"
"""A client's calls. The first answers with a list of `Replaced`, and the second takes one."""


@frozen(kw_only=True)
class Repository:
    """Everything that restic needs to open a repository."""

    url: str = field(repr=False)
    password: bytes = field(repr=False)
    key_hint: str = ""
    """The id of the repository's key that the password opens."""
    variables: Mapping[str, str] = field(default=Factory(dict), repr=False)
    """The login for the storage, such as `AWS_ACCESS_KEY_ID`."""
    ssh_key: bytes = field(default=b"", repr=False)
    known_hosts: bytes = b""
    ca_certificate: bytes = b""


@frozen(kw_only=True)
class Credentials:
    """The sealed part of a plan."""

    repository: Repository
    """The access for nodes. Its password opens the repository, but not the cluster's state."""
    passphrase: bytes = field(repr=False)
    """The user's passphrase, which opens both. Workers never get it."""


@frozen(kw_only=True)
class OpenOrder:
    """The request to open a repository with the user's passphrase, and to create it if needed."""

    repository: Repository
    series: str


@frozen(kw_only=True)
class Opened:
    """The answer to `OpenOrder`."""

    repository: Repository
    """The access for nodes."""
    repository_id: str
    is_new: bool


@frozen(kw_only=True)
class TaskCommand:
    """A command to run in a task."""

    task_id: TaskId
    argv: tuple[str, ...]
    timeout_s: float


@stored_as(volume_groups="volume_sets")
@frozen(kw_only=True)
class SaveOrder:
    """The request to save parts that belong together. The answer lists the finished parts."""

    repository: Repository
    tags: tuple[str, ...]
    parts: tuple[Part, ...]
    before: Mapping[str, TaskCommand] = Factory(dict)
    """The command that writes a dump, by the name of the volume that gets the dump."""
    volume_groups: Mapping[str, str] = Factory(dict)
    """The group of each volume that can be read from a snapshot."""
    rebuilt: tuple[str, ...] = ()
    """The data that a dump replaces, so that its files need not fit together."""
    images: tuple[str, ...] = ()
    """The digests for the part with the images."""
    skipped: Mapping[str, tuple[str, ...]] = Factory(dict)
    """The folders of each part whose content is left out, relative to its volume."""
    unnamed_of: ServiceId | None = None
    """If set, this service's unnamed volumes are saved, each as a part. The order's only part is
    then a placeholder, and `skipped` has paths in the container."""
    streamed: Mapping[str, Part | None] = Factory(dict)
    """The databases that are read while they run, each with a part whose base it could share."""
    archives: Mapping[str, ArchivedVolume] = Factory(dict)
    """The rows of the databases that are archived, but not streamed."""


@frozen(kw_only=True)
class ShipOrder:
    """The request to send the new WAL of a database to the repository."""

    repository: Repository
    tags: tuple[str, ...]
    volume: str
    is_forced: bool = False
    """Whether the archive must reach the present time, even if nothing was committed."""
    row: ArchivedVolume | None = None
    """None for a streamed database."""


@frozen(kw_only=True)
class FetchOrder:
    """The request to fetch the data of a restore, and to put it beside the present data."""

    repository: Repository
    restore: Restore
    image: NeededImage | None = None
    """The image that replays WAL if that of the backup is gone."""


@frozen(kw_only=True)
class ReadOrder:
    """The request for the tar archive of one part of a restore."""

    restore: Restore
    name: str


@frozen(kw_only=True)
class Replaced:
    """A volume or path as it was before a restore. Its node keeps it under `retained_name`."""

    name: str
    transfer: str
    at_ms: int = 0
    size_bytes: int = 0
    paths: tuple[str, ...] = ()
    """The only files and folders that it has; empty if it is complete."""
    expires: bool = False
    """Whether its node deletes it after `REPLACED_DAYS`, as releases 0.5 and 0.6 do."""
