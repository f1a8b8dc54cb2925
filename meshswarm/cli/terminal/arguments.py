"""The arguments that many commands take: the names of objects, and this host's node."""

from pathlib import Path
from typing import Annotated

import typer

from meshswarm.cli.terminal.complete import (
    complete_job,
    complete_node,
    complete_service,
    complete_service_or_job,
    complete_stack,
)

Service = Annotated[
    str,
    typer.Argument(
        help="The name of the service, such as web or shop_web, or the beginning of its id.",
        metavar="SERVICE",
        autocompletion=complete_service,
    ),
]

Services = Annotated[
    list[str],
    typer.Argument(
        help="The names of the services, or the beginnings of their ids.",
        metavar="SERVICE...",
        autocompletion=complete_service,
    ),
]

Stack = Annotated[
    str,
    typer.Argument(help="The name of the stack.", metavar="STACK", autocompletion=complete_stack),
]

Stacks = Annotated[
    list[str],
    typer.Argument(
        help="The names of the stacks.", metavar="STACK...", autocompletion=complete_stack
    ),
]

Node = Annotated[
    str,
    typer.Argument(
        help="The name of the node, or the beginning of its id.",
        metavar="NODE",
        autocompletion=complete_node,
    ),
]

Nodes = Annotated[
    list[str],
    typer.Argument(
        help="The names of the nodes, or the beginnings of their ids.",
        metavar="NODE...",
        autocompletion=complete_node,
    ),
]

ThisNode = Annotated[
    Path | None,
    typer.Option(
        "--config",
        "-c",
        metavar="FILE",
        help="The settings file of this host's node.",
        show_default="that of `cluster init` or `node join`",
    ),
]


JobNames = Annotated[
    list[str],
    typer.Argument(
        help="The names of the jobs, or the beginnings of their ids.",
        metavar="JOB...",
        autocompletion=complete_job,
    ),
]

JobsOrRuns = Annotated[
    list[str],
    typer.Argument(
        help="The full names of jobs, or of single runs as `JOB-NUMBER`.",
        metavar="JOB|RUN...",
        autocompletion=complete_service_or_job,
    ),
]

JobName = Annotated[
    str,
    typer.Argument(
        help="The name of the job, or the beginning of its id.",
        metavar="JOB",
        autocompletion=complete_job,
    ),
]


DataDir = Annotated[
    Path | None,
    typer.Option(
        "--data-dir",
        metavar="DIR",
        help="The folder of the dev cluster.",
        show_default="that of the cluster on this host",
    ),
]
LabelAdd = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME=VALUE", help="Set a label. Repeat the option for more."),
]
LabelRm = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME", help="Remove a label. Repeat the option for more."),
]
