"""The options of deploys and rollbacks that concern revisions, and the question about secrets."""

from typing import Annotated

import typer

from meshswarm.cli.terminal.question import agrees
from meshswarm.errors import MeshswarmError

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
        show_default="`x-meshswarm.rollback_on_failure` in the file, or no",
    ),
]
Yes = Annotated[
    bool,
    typer.Option(
        "--yes", "-y", help="Bring back replaced secrets, or earlier data, without asking."
    ),
]
WithData = Annotated[
    bool,
    typer.Option(
        "--with-data",
        help="Also return volumes with a standby to their state at the end of that revision.",
    ),
]


def confirm(danger: str) -> None:
    """Raise an error unless the user agrees to the rollback on the terminal."""
    if not agrees(f"{danger[:1].upper()}{danger[1:]}. Roll back?"):
        raise MeshswarmError("nothing was rolled back")
