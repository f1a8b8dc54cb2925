"""The options of `deploy` and similar commands that name the Compose files."""

from typing import Annotated

import typer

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
