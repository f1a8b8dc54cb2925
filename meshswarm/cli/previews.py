"""Define the options with which `client add` and `git add` allow previews."""

from typing import Annotated

import typer

from meshswarm.cli.terminal.complete import complete_stack
from meshswarm.cli.terminal.options import seconds_of
from meshswarm.model.preview import LIMIT

PreviewBranches = Annotated[
    str | None,
    typer.Option(
        "--previews",
        metavar="PATTERN",
        help="Give each branch that matches a preview, such as 'feature/*'; `none` for no branch.",
    ),
]
PreviewDomain = Annotated[
    str | None,
    typer.Option(
        "--preview-domain", metavar="DOMAIN", help="Let each preview answer at NAME.DOMAIN."
    ),
]
PreviewData = Annotated[
    str | None,
    typer.Option(
        "--preview-data",
        metavar="STACK",
        help="Give each preview a clone of this stack's data, which its code can then read.",
        autocompletion=complete_stack,
    ),
]
PreviewLimit = Annotated[
    int | None,
    typer.Option(
        "--preview-limit",
        metavar="N",
        help="Allow this many previews at a time.",
        show_default=str(LIMIT),
    ),
]
PreviewIdle = Annotated[
    float | None,
    typer.Option(
        "--preview-idle",
        metavar="DURATION",
        help="Remove a preview with its data after this time without a commit or deploy.",
        parser=seconds_of,
        show_default="7d",
    ),
]
PreviewInternet = Annotated[
    bool | None,
    typer.Option(
        "--preview-internet/--no-preview-internet",
        help="Let previews connect to the internet and to the hosts' published ports.",
        show_default="no",
    ),
]
