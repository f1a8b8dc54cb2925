"""The options of `deploy` and `plan` about builds."""

from typing import Annotated

import typer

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
        help="Do as --build does, with the Docker engine of this node.",
    ),
]


def rebuild_of(build: bool | None, build_on: str | None) -> bool | None:
    """Return whether all images are built, or none; None for those that are missing."""
    if build_on is None:
        return build
    if build is False:
        raise typer.BadParameter("does not go with --no-build", param_hint="--build-on")
    return True
