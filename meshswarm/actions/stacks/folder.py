"""Find the stack that commands mean in the working directory."""

import os
import re
from collections.abc import Sequence
from pathlib import Path

from attrs import frozen

from meshswarm.actions.stacks.deployed_files import deployed_from
from meshswarm.compose.default_names import NAMES, OVERRIDES, normalised
from meshswarm.errors import Conflict
from meshswarm.store.view import View
lazy from meshswarm.actions.stacks.project import find_project, read
lazy from meshswarm.compose.stack_name import name_of

_MAX_GLANCE_BYTES = 1 << 20
_SETTINGS = ("COMPOSE_FILE", "COMPOSE_ENV_FILES", "COMPOSE_PROJECT_NAME")
_PLAIN_NAME = re.compile(rb"^name: +([a-z][a-z0-9_-]*)\s*\n(?=\w|\Z)", re.MULTILINE)
_OTHER_TOP_LINE = re.compile(rb"^(?:name\b|[^\w\s#])", re.MULTILINE)
_SERVICES = re.compile(rb"^services:", re.MULTILINE)


@frozen
class ProjectFolder:
    """A project on this host, and the name of its stack."""

    stack: str
    path: Path | None = None
    """None if the user has named the stack, so that no folder can be mistaken for another."""

    def is_source(self, view: View) -> bool:
        """Return whether the stack is known to run this project. `view` needs the stacks.

        :raises Conflict: if this user deployed the stack from another folder, which still exists.
        """
        if self.path is None:
            return True
        source = deployed_from(view, self.stack)
        if source is not None and source.resolve() != self.path.resolve():
            raise Conflict(
                f"stack {self.stack} belongs to the project in another folder",
                details=[f"it was deployed from {source}", f"this is {self.path}"],
                hint=f"go to that folder, or use full names such as {self.stack}_SERVICE, "
                f"or `meshswarm compose -p {self.stack} COMMAND`",
            )
        return source is not None


def find_folder(
    files: Sequence[str] | None = None,
    name: str | None = None,
    env_files: Sequence[str] | None = None,
) -> ProjectFolder | None:
    """Return the project that `deploy` would take with these options; None outside all projects.

    The Compose reader is slow to import, so it is used only if the name is not plain to see.

    :raises Invalid: if the project's files do not give a valid name.
    """
    if name := name or os.environ.get("COMPOSE_PROJECT_NAME"):
        return ProjectFolder(name)
    try:
        here = Path.cwd()
    except FileNotFoundError:  # the working directory was deleted
        return None
    if not (files or env_files or any(map(os.environ.get, _SETTINGS)) or _has_settings(here)):
        path = next((folder for folder in (here, *here.parents) if _first(folder, NAMES)), None)
        if path is None:
            return None
        if name := _plain_name(path):
            return ProjectFolder(name, path)
    project = find_project(files=files, env_files=env_files)
    return ProjectFolder(name_of(project, read), Path(project.directory))


def _plain_name(folder: Path) -> str | None:
    """Return the name of the folder's stack, or None if only the Compose reader can tell."""
    name = normalised(folder.name)
    for file in filter(None, (_first(folder, NAMES), _first(folder, OVERRIDES))):
        text = _glance(file) or b""
        if not _SERVICES.search(text) or _OTHER_TOP_LINE.search(_PLAIN_NAME.sub(b"", text, 1)):
            return None
        if found := _PLAIN_NAME.search(text):
            name = found[1].decode()
    return None if _has_settings(folder) or name in ("null", "true", "false") else name


def _has_settings(folder: Path) -> bool:
    """Return whether `.env` of the folder may choose the files or the name of a project."""
    if (file := _first(folder, [".env"])) is None:
        return False
    text = _glance(file)
    return text is None or any(setting.encode() in text for setting in _SETTINGS)


def _first(folder: Path, names: Sequence[str]) -> Path | None:
    paths = (folder / name for name in names)
    return next((path for path in paths if os.access(path, os.F_OK) and not path.is_dir()), None)


def _glance(path: Path) -> bytes | None:
    """Return the file's bytes, or None if it is unreadable, large or in UTF-16."""
    try:
        with path.open("rb") as file:
            text = file.read(_MAX_GLANCE_BYTES)
    except OSError:
        return None
    return None if len(text) == _MAX_GLANCE_BYTES or b"\0" in text else text
