"""The options of `up` and similar commands: for Compose files, images and revisions."""

import sys
from typing import Annotated

import typer

from meshswarm.cli.terminal.messages import agrees
from meshswarm.errors import MeshswarmError
from meshswarm.model.resolve import Resolve
from meshswarm.model.volume import OnConflict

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
Conflicts = Annotated[
    OnConflict,
    typer.Option(
        "--on-conflict",
        help="If both you and the app have changed a file of a mounted folder: refuse the deploy, "
        "send your version, or keep the app's.",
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

Rebuild = Annotated[
    bool | None,
    typer.Option(
        "--build/--no-build",
        help="Build the images of all services and jobs that have `build`, or of none.",
        show_default="build those that the cluster lacks",
    ),
]
BuildOn = Annotated[
    str | None,
    typer.Option(
        "--build-on",
        metavar="NODE",
        help="Do as --build does, on this node. `auto` prefers a node without data. "
        "`local` builds on this host, even for another processor.",
    ),
]

Message = Annotated[
    str,
    typer.Option(
        "--message",
        "-m",
        metavar="TEXT",
        help="Say what this change is for. `stack history` shows the text.",
        show_default=False,
    ),
]
RollbackOnFailure = Annotated[
    bool | None,
    typer.Option(
        "--rollback-on-failure/--no-rollback-on-failure",
        help="If a service or job fails, return the whole stack to its last good revision.",
        show_default="`x-meshswarm.rollback_on_failure` in the file, or yes",
    ),
]
Rehearse = Annotated[
    bool | None,
    typer.Option(
        "--rehearse/--no-rehearse",
        help="Run the release on a copy of the data first, and deploy only if it works there.",
        show_default="`x-meshswarm.rehearse` in the file, or if a migration changes",
    ),
]
Yes = Annotated[
    bool,
    typer.Option(
        "--yes", "-y", help="Accept replaced secrets, earlier data or empty volumes without asking."
    ),
]
WithData = Annotated[
    bool,
    typer.Option(
        "--with-data",
        help="Also return volumes with a standby to their state at the end of that revision. "
        "After a rollback, go no further back.",
    ),
]

ResolveImage = Annotated[
    Resolve,
    typer.Option(
        "--resolve-image",
        help="Which services get the newest image of their tag: all, those without data, only "
        "new services and changed names, or none.",
    ),
]

WithRegistryAuth = Annotated[
    bool,
    typer.Option(
        "--with-registry-auth",
        help="Store this host's `docker login` for the registries of the images in the cluster.",
    ),
]

Pull = Annotated[
    bool, typer.Option("--pull", help="Look for a newer image with the same tag, and run that.")
]


def rebuild_of(build: bool | None, build_on: str | None) -> bool | None:
    """Return whether all images are built, or none; None for those that are missing."""
    if build_on is None:
        return build
    if build is False:
        raise typer.BadParameter("does not go with --no-build", param_hint="--build-on")
    return True


def consents(danger: str, *, yes: bool) -> bool:
    """Return whether the user accepts this danger of a rollback, with `--yes` or on the terminal.

    Raise an error if the answer there is no.
    """
    if yes or not danger or not sys.stdin.isatty():
        return yes
    if not agrees(f"{danger[:1].upper()}{danger[1:]}. Roll back?"):
        raise MeshswarmError("nothing was rolled back")
    return True
