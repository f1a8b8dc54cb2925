"""The options of the commands that make a new node on this host."""

from pathlib import Path
from typing import Annotated

import typer

NodeName = Annotated[
    str | None,
    typer.Option(
        "--name", metavar="NAME", help="The name of this node.", show_default="the host's name"
    ),
]
Address = Annotated[
    str | None,
    typer.Option(
        "--address",
        metavar="HOST[:PORT]",
        help="The address at which the other nodes reach this one.",
        show_default="found out, with port 4747",
    ),
]
Config = Annotated[
    Path | None,
    typer.Option(
        "--config",
        "-c",
        metavar="FILE",
        help="Write the settings to this file, and the key beside it.",
        show_default="node.toml in /etc/meshswarm, or in the user's own folder",
    ),
]
DataDir = Annotated[
    Path | None,
    typer.Option(
        "--data-dir",
        metavar="DIR",
        help="The data directory.",
        show_default="/var/lib/meshswarm, or a folder of the user",
    ),
]
Runtimes = Annotated[
    list[str] | None,
    typer.Option(
        "--runtime",
        metavar="KIND",
        help="`docker`, or `process` for plain processes. Repeat the option for both.",
        show_default="docker",
    ),
]
NoStart = Annotated[
    bool, typer.Option("--no-start", help="Only write the files, and do not start the node.")
]
