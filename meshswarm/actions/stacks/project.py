"""Find and read the Compose files of a project on this host."""

import os
import sys
from collections.abc import Sequence
from pathlib import Path

from attrs import evolve

from meshswarm.actions.events import Tell, ignore, warn
from meshswarm.actions.stacks.project_files import look
from meshswarm.actions.stacks.sops import load_opened
from meshswarm.compose.convert.profiles import ALL
from meshswarm.compose.load import Loaded
from meshswarm.compose.project import Asked, Project, find

MAX_READ_BYTES = 16 << 20
"""The most that is read of any file, to bound memory. Each kind of file has a lower limit."""


def find_project(
    file: str | None = None,
    files: Sequence[str] | None = None,
    name: str | None = None,
    profiles: Sequence[str] | None = None,
    env_files: Sequence[str] | None = None,
) -> Project:
    """Return the project of these files or folders, by default that of the working directory.

    :raises NotFound: if a file does not exist.
    :raises Invalid: if a file cannot be read.
    """
    asked = Asked(
        files=(*([file] if file else []), *(files or [])),
        name=name,
        profiles=tuple(profiles or ()),
        env_files=tuple(env_files or ()),
    )
    return find(asked, here=str(Path.cwd()), environment=os.environ, read=read)


def load(project: Project, tell: Tell = ignore) -> Loaded:
    """Return the content of the project, and report its warnings.

    Encrypted secrets are opened with the user's own keys.

    :raises Unavailable: if that needs the program `sops`, and it is missing.
    :raises Invalid: with a detail for each error.
    """
    loaded = load_opened(project, read, look, None)
    warn(tell, map(str, loaded.warnings))
    return loaded


def load_with(project: Project, names: Sequence[str]) -> Loaded:
    """Return the content of the project. A service that is named needs no `--profile`."""
    loaded = load(project)
    if loaded.left_out & {*names, *(f"{loaded.spec.name}_{name}" for name in names)}:
        return load(evolve(project, profiles=(ALL,)))
    return loaded


def load_stack(file: Path | str, name: str | None = None, tell: Tell = ignore) -> Loaded:
    """Return the content of a single file, or of the Compose file in a folder."""
    return load(find_project(str(file), name=name), tell)


def read(path: str) -> bytes | None:
    """Return the bytes of the file, or None if it does not exist.

    :raises OSError: if the file cannot be read, or has more than `MAX_READ_BYTES`.
    """
    if path == "-":
        data = sys.stdin.buffer.read(MAX_READ_BYTES + 1)
    else:
        try:
            with Path(path).open("rb") as file:
                data = file.read(MAX_READ_BYTES + 1)
        except FileNotFoundError, NotADirectoryError:
            return None
    if len(data) > MAX_READ_BYTES:
        raise OSError(f"it has more than {MAX_READ_BYTES >> 20} MiB")
    return data
