"""Describe how a task starts a well-known database, so that later specs can be compared with it."""

import hashlib
import posixpath
import re

from meshswarm.model.databases import Startup, startup_of
from meshswarm.model.file import FileKind, FileUse, KeptFile, Secret
from meshswarm.model.service import TaskSpec
from meshswarm.model.volume import DatabaseUse, MountKind
from meshswarm.store.view import View

UNKNOWN = "?"
"""The mark of a file whose content the cluster lacks. Others are `:CHECKSUM` for a text, and
`SECRET:CHECKSUM` for a secret, whose digest depends on its name."""

MARK_BYTES = 2
"""This is enough to notice a change, and too short to confirm a guessed password."""


def database_use(view: View, task: TaskSpec) -> DatabaseUse | None:
    """Return how the task starts its database; None if it runs none whose start is known."""
    if (startup := startup_of(task)) is None:
        return None
    marks: dict[str, str] = {}
    for login in startup.logins:
        value = value_of(task, login.variables)
        default = marks.get(login.default) or (login.default and text_mark(login.default.encode()))
        marks[login.name] = default if value is None else stored_mark(view, value)
    mounts = {
        mount.target: posixpath.join(mount.source or "", mount.subpath).rstrip("/")
        for mount in task.mounts
        if mount.kind in (MountKind.VOLUME, MountKind.BIND) and not mount.read_only
    }
    return DatabaseUse(
        image=str(task.image),
        image_digest=task.image_digest,
        path=_path(task, startup),
        mounts=mounts,
        marks=marks,
    )


def _path(task: TaskSpec, startup: Startup) -> str:
    options = re.findall(rf"{startup.path_setting}[= ](/\S+)", " ".join(task.command or ()))
    return options[-1] if options else task.environment.get(startup.path_setting, "")


def value_of(task: TaskSpec, variables: tuple[str, ...]) -> bytes | FileUse | None:
    """Return the first of these variables that is set, or the file that its `_FILE` form names."""
    for name in variables:
        if text := task.environment.get(name):
            return text.encode()
        if path := task.environment.get(f"{name}_FILE"):
            of_host = FileUse(kind=FileKind.CONFIG, source="", target=path)
            return next((use for use in task.files if use.target == path), of_host)
    return None


def stored_mark(view: View, value: bytes | FileUse) -> str:
    """Return the mark of a text, or of the content that the cluster has for a file."""
    if isinstance(value, bytes):
        return text_mark(value)
    row = view.content(value) if value.version else view.file(value.kind, value.source)
    if row is None or value.is_template:
        return UNKNOWN
    if isinstance(row, Secret) or (isinstance(row, KeptFile) and row.kind is FileKind.SECRET):
        return digest_mark(row.name, row.digest)
    return text_mark(row.data)


def text_mark(text: bytes) -> str:
    """Return the mark of a text. Like the images, it ignores the newlines at its end."""
    return ":" + hashlib.sha256(text.rstrip(b"\n")).digest()[:MARK_BYTES].hex()


def digest_mark(name: str, digest: bytes) -> str:
    """Return the mark of a secret with this keyed digest."""
    return f"{name}:{digest[:MARK_BYTES].hex()}"
