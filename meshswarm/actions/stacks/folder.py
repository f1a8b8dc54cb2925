"""Find the stack that commands mean in the working directory, and keep projects apart."""

import contextlib
import os
import re
from collections.abc import Sequence
from pathlib import Path

from attrs import frozen

from meshswarm.actions.user_folders import notes_in, put_note, state_home
from meshswarm.compose.default_names import NAMES, OVERRIDES, normalised
from meshswarm.errors import Conflict
from meshswarm.model.stack import Stack, StackSpec
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.stacks.changes import removed_by
lazy from meshswarm.actions.stacks.project import find_project, read
lazy from meshswarm.client import Client
lazy from meshswarm.compose.project import Project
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


# --- which Compose file this user deployed as which stack -----------------------------------------
# Stacks are named after folders, and two projects may have folders of the same name. Their services
# may have the same names as well, such as `app` and `db`. Then the second project would replace the
# first one, and run on its data.


async def check_project(client: Client, spec: StackSpec, project: Project) -> None:
    """Raise `Conflict` if this stack runs another project of this user, which still exists."""
    if (stack := (await client.read(Table.STACKS)).stacks.get(spec.name)) is None:
        return
    try:
        refuse_other_project(_record(), stack, project)
    except Conflict:
        # If the projects have no service in common, that refusal names the services of both.
        removed_by(await client.read(Table.SERVICES, Table.JOBS, Table.RUNS), spec)
        raise


def note_project(view: View, name: str, project: Project) -> None:
    """Note that this stack was deployed from the project's file."""
    if (stack := view.stacks.get(name)) is not None:
        remember(_record(), stack, project)


def deployed_from(view: View, name: str) -> Path | None:
    """Return the folder from which this user last deployed the stack, if its file still exists.

    A removed stack counts too, because its volumes stay.
    """
    known = notes_in(_record())
    if (stack := view.stacks.get(name)) is not None:
        file = known.get(_key(stack))
    else:
        file = next((known[key] for key in reversed(known) if key.startswith(f"{name} ")), None)
    return Path(file).parent if file is not None and Path(file).is_file() else None


def _record() -> Path:
    return state_home() / "deployed-files.json"


def refuse_other_project(record: Path, stack: Stack, project: Project) -> None:
    """Raise `Conflict` if the stack runs another existing project of this user.

    This concerns only stacks that are named after their folder, since two folders can have the same
    name by accident. A name in the file or after `-p` was chosen on purpose.
    """
    before = notes_in(record).get(_key(stack))
    now = project.files[0].path
    is_from_folder = project.name is None and normalised(Path(now).parent.name) == stack.name
    if before is None or not is_from_folder or Path(before).parent == Path(now).parent:
        return
    if Path(before).is_file():
        raise Conflict(
            f"stack {stack.name} runs another project, whose folder has the same name",
            details=[f"it runs {before}", f"this is {now}"],
            hint="deploy it beside that one with -p NAME, or in its place with --replace",
        )


def remember(record: Path, stack: Stack, project: Project) -> None:
    """Note that the stack was deployed from this project's file."""
    # Without a home directory, as in many CI jobs, only the check for other projects is missing.
    with contextlib.suppress(OSError):
        put_note(record, _key(stack), project.files[0].path)


def _key(stack: Stack) -> str:
    """Return a key that differs for stacks of the same name in other clusters."""
    return f"{stack.name} {stack.created_at_ms}"
