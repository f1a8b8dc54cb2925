"""Find and read the Compose files of a command: the options of `deploy` and similar commands."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from meshswarm.cli.terminal.messages import say

if TYPE_CHECKING:
    from meshswarm.compose.load import Loaded
    from meshswarm.compose.project import Project
    from meshswarm.model.stack import StackSpec
    from meshswarm.store.view import View

MAX_READ_BYTES = 16 << 20
"""The most that is read of any file, to bound memory. Each kind of file has a lower limit."""

File = Annotated[
    str | None,
    typer.Argument(
        help="The Compose file, a folder with a Compose file, or - for standard input.",
        metavar="[FILE]",
        show_default="compose.yaml in this folder, with its override file",
    ),
]
Files = Annotated[
    list[str] | None,
    typer.Option(
        "--file",
        "-f",
        metavar="FILE",
        help="A Compose file. Repeat the option to merge further files into the first one.",
    ),
]
Name = Annotated[
    str | None,
    typer.Option(
        "--name",
        "-n",
        "--project-name",
        "-p",
        metavar="NAME",
        help="The name of the stack.",
        show_default="`name` in the file, or the name of its folder",
    ),
]
Profiles = Annotated[
    list[str] | None,
    typer.Option(
        "--profile",
        metavar="NAME",
        help="Include the services of this profile. Repeat the option for more.",
    ),
]
EnvFiles = Annotated[
    list[str] | None,
    typer.Option(
        "--env-file",
        metavar="FILE",
        help="A file with variables for the Compose file. Repeat the option for more.",
        show_default=".env of the project",
    ),
]


def find_project(
    file: str | None,
    files: list[str] | None,
    name: str | None,
    profiles: list[str] | None,
    env_files: list[str] | None,
) -> "Project":
    """Return the project that these options name.

    :raises NotFound: if a file does not exist.
    :raises Invalid: if a file cannot be read.
    """
    import os

    from meshswarm.compose.project import Asked, find

    asked = Asked(
        files=(*([file] if file else []), *(files or [])),
        name=name,
        profiles=tuple(profiles or ()),
        env_files=tuple(env_files or ()),
    )
    return find(asked, here=str(Path.cwd()), environment=os.environ, read=read)


def load(project: "Project") -> "Loaded":
    """Return the content of the project, and print its warnings.

    :raises Invalid: with a detail for each error.
    """
    from meshswarm.cli.stacks.project_files import look
    from meshswarm.compose.load import load_project

    loaded = load_project(project, read, look)
    for warning in loaded.warnings:
        say(f"warning: {warning}")
    return loaded


def load_stack(file: Path, name: str | None) -> "Loaded":
    """Return the content of a single file, or of the Compose file in a folder."""
    return load(find_project(str(file), None, name, None, None))


def read(path: str) -> bytes | None:
    """Return the bytes of the file, or None if it does not exist.

    :raises OSError: if the file cannot be read, or has more than `MAX_READ_BYTES`.
    """
    import sys

    if path == "-":
        data = sys.stdin.buffer.read(MAX_READ_BYTES + 1)
    else:
        try:
            with Path(path).open("rb") as file:
                data = file.read(MAX_READ_BYTES + 1)
        except (FileNotFoundError, NotADirectoryError):
            return None
    if len(data) > MAX_READ_BYTES:
        raise OSError(f"it has more than {MAX_READ_BYTES >> 20} MiB")
    return data


# --- before a deploy ----------------------------------------------------------------------------


def removed_by(view: "View", spec: "StackSpec", *, replace: bool = False) -> list[str]:
    """Return the services and jobs of the stack that this spec no longer has.

    :raises Conflict: if the spec has none of them, because then it is another project with the same
        name. With `replace`, that project is removed instead.
    """
    from meshswarm.errors import Conflict
    from meshswarm.store.handlers.jobs import jobs_of
    from meshswarm.store.handlers.services import is_of_job

    present = {one.spec.name for one in view.services_of(spec.name) if not is_of_job(view, one)}
    present |= {job.spec.name for job in jobs_of(view, spec.name)}
    wanted = {one.name for one in spec.services} | {one.name for one in spec.jobs}
    if present and not wanted and not replace:
        raise Conflict(
            f"a stack {spec.name} runs already, and this file has no service to deploy",
            details=[f"it runs {_listed(present)}"],
            hint="choose services that have `profiles` with --profile NAME, "
            f"or remove the stack: meshswarm stack rm {spec.name}",
        )
    if present and not present & wanted and not replace:
        raise Conflict(
            f"a stack {spec.name} runs already, and this file has none of its services",
            details=[f"it runs {_listed(present)}", f"the file has {_listed(wanted)}"],
            hint="deploy it beside that one with -p NAME, or in its place with --replace",
        )
    return sorted(present - wanted)


def _listed(names: set[str]) -> str:
    return ", ".join(sorted(names))
