"""The options of the commands that change hosts."""

from pathlib import Path
from typing import Annotated

import typer

from meshswarm.cli.terminal.options import Seconds, seconds_of
from meshswarm.model.addresses import DEFAULT_POOL, check_pool


def _pool_of(text: str) -> str:
    try:
        check_pool(text)
    except ValueError as error:
        raise typer.BadParameter(f"write an IPv4 range such as {DEFAULT_POOL}: {error}") from error
    return text


Yes = Annotated[bool, typer.Option("--yes", "-y", help="Carry out the plan without asking.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Show the plan, and change nothing.")]
Docker = Annotated[
    bool, typer.Option("--docker", help="Install the distribution's Docker where there is none.")
]
WheelFolder = Annotated[
    Path | None,
    typer.Option(
        "--wheels",
        metavar="FOLDER",
        exists=True,
        file_okay=False,
        resolve_path=True,
        help="Take the wheels of the Python packages that meshswarm needs from this folder.",
        show_default="from this machine's package index",
    ),
]
SshConfig = Annotated[
    Path | None,
    typer.Option(
        "--ssh-config",
        metavar="FILE",
        exists=True,
        dir_okay=False,
        resolve_path=True,
        help="Let ssh read this file. Later commands for the cluster use it too.",
        show_default="~/.ssh/config",
    ),
]
Managers = Annotated[
    int | None,
    typer.Option(
        "--managers",
        min=1,
        max=9,
        metavar="N",
        help="How many of the hosts become managers.",
        show_default="3, or 1 with fewer hosts",
    ),
]
Addresses = Annotated[
    list[str] | None,
    typer.Option(
        "--address",
        metavar="HOST[:PORT]",
        help="The address at which the others reach a host. Give one for each, in their order.",
        show_default="found out",
    ),
]
NetworkPool = Annotated[
    str | None,
    typer.Option(
        "--network-pool",
        parser=_pool_of,
        metavar="RANGE",
        help="Give containers their addresses from this range. No host may have a route into it.",
        show_default=DEFAULT_POOL,
    ),
]
NodeTimeout = Annotated[
    float,
    typer.Option(
        "--timeout",
        parser=seconds_of,
        metavar="DURATION",
        help="Stop if a node does not work this long after its start, such as 90s or 5m.",
    ),
]

NODE_S = Seconds(180)
