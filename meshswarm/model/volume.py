"""Define a task's mounts, and which node has the data of each slot."""

from collections.abc import Mapping
from enum import Enum

from attrs import Factory, field, frozen

from meshswarm.ids import Index, NodeId, ServiceId, Version

UNSENT = "unsent"
"""The `content` of a mount until a deploy has sent it. No task starts with such a mount."""

OF_COMPOSE = ServiceId("compose")
"""The `unnamed_of` of a slot whose first task inherits from a container of Compose."""

ARCHIVE_ROOT = "volume"
"""The first member of a `content` archive: the folder that has all others."""

SINGLE_FILE = "file"
"""The `subpath` of a `PROJECT` mount whose content is one file."""

FILES_VOLUME = "meshswarm-files-"
"""The beginning of the names of the volumes in which nodes unpack read-only files of projects."""

SENT_LABEL = "meshswarm.sent."
"""With a volume's name, the label of a task with the version of the project's folder in it."""


class MountKind(Enum):
    """The source of a mount: a path of the host, a named volume, memory, an image, or large
    read-only files of the project."""

    BIND = "bind"
    VOLUME = "volume"
    TMPFS = "tmpfs"
    IMAGE = "image"
    PROJECT = "project"


WRITTEN_KINDS = tuple(kind for kind in MountKind if kind is not MountKind.PROJECT)
"""The kinds that users can write as the `type` of a mount."""


@frozen(kw_only=True)
class Mount:
    """One mount of a task.

    `source` is a host path (bind), a volume's full name, an image, or None (tmpfs, project).
    A volume without a source is anonymous: it exists as long as its slot stays on the node.
    """

    kind: MountKind
    target: str
    """Absolute path inside the container."""
    source: str | None = None
    read_only: bool = False
    driver: str | None = None
    """The volume's driver; None for the engine's own."""
    driver_options: Mapping[str, str] = Factory(dict)
    labels: Mapping[str, str] = Factory(dict)
    """Labels of the volume, set when it is created."""
    external: bool = False
    """Whether the volume must exist already; it is then never created."""
    propagation: str | None = None
    """Bind only: rprivate, private, rshared, shared, rslave or slave."""
    selinux: str | None = None
    """Bind and named volume: "z" (shared) or "Z" (private) relabelling."""
    create_host_path: bool = True
    """Bind only: create the host's directory if it is missing."""
    no_copy: bool = False
    """Volume only: do not fill a new volume with the image's content."""
    size_bytes: int = 0
    """Tmpfs only: 0 is the engine's default."""
    mode: int | None = None
    """Tmpfs only: permission bits of its root."""
    subpath: str = ""
    """Volume and image: the folder to mount; "" for the whole."""
    recursive: str = "enabled"
    """Bind only: whether mounts below the source are mounted too, and are read-only too: enabled,
    disabled, writable or readonly, as in Compose."""
    project_path: str = ""
    """The path of the project that the whole mount source stands for. It is set only with
    `content`, or if `subpath` is a part of that folder."""
    content: str = ""
    """The digest of the path's archive among the cluster's images. It fills an empty volume."""

    @property
    def is_part_of_folder(self) -> bool:
        """Return whether this is a folder in the volume that stands for a folder of the project."""
        return self.kind is MountKind.VOLUME and bool(self.project_path and self.subpath)

    @property
    def can_be_labelled(self) -> bool:
        """Return whether an engine can change the SELinux label of this named volume.

        It does so only for volumes that exist, or that it creates without options and labels.
        """
        is_plain = self.driver in (None, "local") and not self.driver_options and not self.labels
        return self.source is not None and (self.external or is_plain)


def options_in_effect(driver: str | None, options: Mapping[str, str]) -> Mapping[str, str]:
    """Return a volume's options; none if the local driver would mount nothing with them.

    Files that offer a choice of storage set `type`, `o` and `device` to variables that are empty.
    """
    return {} if driver in (None, "", "local") and not any(options.values()) else options


class OnConflict(Enum):
    """The fate of a file in a project's folder that both the user and the app have changed."""

    REFUSE = "refuse"
    SEND = "send"
    KEEP = "keep"


class LostNode(Enum):
    """The rule for a slot whose data is on a node that is down."""

    WAIT = "wait"
    """The slot waits for the node, until a user forgets the volumes."""
    EMPTY = "empty"
    """The slot starts on another node, with empty volumes."""


@frozen(kw_only=True)
class DatabaseUse:
    """How a task has started a well-known database."""

    image: str
    image_digest: str = ""
    path: str = ""
    """The folder of the data, if the task's variables or its command name one."""
    mounts: Mapping[str, str] = Factory(dict)
    """The volumes and host paths that the task writes, by target; "" for an unnamed volume."""
    marks: Mapping[str, str] = Factory(dict)
    """A checksum of 16 bits for each password, user and database name; "" if it was not set."""


@frozen(kw_only=True)
class HeldVolumes:
    """The volumes of its host that a slot's task used last, as kept in the store.

    The row outlives its service, so a stack that is deployed again finds its data.
    """

    service: str
    """The service's full name; for a run of a job, the job's."""
    slot: str
    """The slot's number, or the node's id in a global service."""
    node_id: NodeId | None
    """The node that has `names`; None once a user has forgotten all of them."""
    names: tuple[str, ...] = ()
    """The names of the node's volumes at the engine, sorted. The latest task may use only some."""
    elsewhere: Mapping[str, NodeId] = Factory(dict)
    """Volumes that earlier tasks of the slot left on other nodes, by name."""
    unnamed_of: ServiceId | None = None
    """The service whose task had unnamed volumes too. The node retains them after its removal."""
    unnamed_left: Mapping[NodeId, ServiceId] = Factory(dict)
    """The former primaries that retain unnamed volumes of the slot, while that service exists."""
    unnamed_removed: tuple[tuple[NodeId, ServiceId], ...] = ()
    """The removed services of this name whose unnamed volumes nodes retain, the oldest first."""
    database: DatabaseUse | None = None
    """How the last healthy task started its database; None if that is unknown."""
    placed_at: Index = Index(0)
    """The log index at which the task that used the volumes was placed. Reports of earlier tasks
    are ignored."""
    since_ms: int = 0
    version: Version = field(default=Version(0))

    @property
    def key(self) -> str:
        """Return `SERVICE.SLOT`, which is unique in the cluster."""
        return f"{self.service}.{self.slot}"
