"""Define configs and secrets as files: how tasks use them, and what the cluster keeps of them."""

from collections.abc import Mapping
from enum import Enum

from attrs import Factory, field, frozen
from attrs.validators import ge, optional

from meshswarm.ids import NodeId, Version


class FileKind(Enum):
    """Whether a file's content is readable for all users of the cluster, or only for the tasks that
    use it."""

    CONFIG = "config"
    SECRET = "secret"


FOLDERS = {FileKind.SECRET: "/run/secrets", FileKind.CONFIG: "/"}
"""The folders of a container in which Docker puts files with a relative target."""

TEMPLATING = "io.meshswarm.templating"
"""The label that marks a config or secret as a template. Its value is the driver, `golang`."""


class FileForm(Enum):
    """How a node uses the content of a file. Plain processes can only use `WHOLE`."""

    WHOLE = "whole"
    """The content is the file at the target."""
    MORE = "more"
    """The content continues that of the previous file, which is too large for one config."""
    FOLDER = "folder"
    """The content is a tar archive of the folder at the target."""
    SEED = "seed"
    """The content is a tar archive that fills the volume at the target if the volume is empty."""


def pin_key(kind: FileKind, name: str) -> str:
    """Return the key under which the uses of a config or secret are found."""
    return f"{kind.value}/{name}"


@frozen(kw_only=True)
class FileUse:
    """A file in a task with the content of a config or secret."""

    kind: FileKind
    source: str
    """The name of the config or secret."""
    target: str
    """The file's absolute path in the container; for a plain process, its name in the directory of
    its files."""
    uid: int | None = field(default=None, validator=optional(ge(0)))
    """The file's owner; None: 0 in a container, the task's user for a process."""
    gid: int | None = field(default=None, validator=optional(ge(0)))
    mode: int | None = None
    """Permission bits; None: 0444 in a container, 0400 for a process."""
    version: Version = Version(0)
    """The version of the config or secret that the task gets. 0 asks for the newest; the store
    replaces it by the actual version when it accepts the service."""
    form: FileForm = FileForm.WHOLE
    is_template: bool = False
    """Whether the node fills in the content for each task (`formats.placeholders`)."""


@frozen(kw_only=True)
class Reload:
    """How running tasks get new content: their files change in place."""

    signal: str = ""
    """The signal that the task gets after the change; empty for none."""


@frozen(kw_only=True)
class Secret:
    """A secret in the store; only managers can open `sealed`."""

    name: str
    sealed: bytes = field(repr=False)
    """The content, encrypted with the key `key_id`."""
    digest: bytes
    """A keyed hash of the content. Equal contents have equal digests, but only the holder of the
    key can check a guess."""
    key_id: str
    labels: Mapping[str, str] = Factory(dict)
    version: Version
    created_at_ms: int
    updated_at_ms: int


@frozen(kw_only=True)
class KeptFile:
    """An older content of a config or secret that a revision still uses."""

    kind: FileKind
    name: str
    version: Version
    """The version of the row that had this content."""
    data: bytes = field(repr=False)
    """The content; for a secret it is encrypted, as in the secret's row."""
    digest: bytes = b""
    key_id: str = ""

    @property
    def key(self) -> str:
        """Return the content's key in its table."""
        return f"{pin_key(self.kind, self.name)}/{self.version}"


@frozen(kw_only=True)
class SecretsKey:
    """The key that encrypts secrets, itself encrypted for each manager's own key."""

    id: str
    sealed_for: Mapping[NodeId, bytes] = field(repr=False)
    created_at_ms: int
    version: Version = Version(0)


OF_ONE_OFF = "meshswarm.one-off"
"""The label of a config or secret that is deleted with the `run` that uses it."""


OWNER_LABEL = "io.meshswarm.stack"
"""The label of a config or secret with the name of the stack whose Compose file defines it."""

PATH_LABEL = "io.meshswarm.path"
"""The label of a config with the path of its file in the project."""

UNDATED_LABEL = "io.meshswarm.undated"
"""The label of a config that fills a volume: the digest of its data without the files' times."""


@frozen(kw_only=True, weakref_slot=False)
class Config:
    """A config in the store. `name` is its key, `data` the content of the file."""

    name: str
    data: bytes
    labels: Mapping[str, str] = Factory(dict)
    version: Version
    created_at_ms: int
    updated_at_ms: int
