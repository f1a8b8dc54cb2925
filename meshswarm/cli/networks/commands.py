"""`meshswarm network`: list the networks of services."""

from typing import TYPE_CHECKING

import typer

from meshswarm.cli.networks.rows import networks
from meshswarm.cli.terminal.listing import list_command
from meshswarm.cli.terminal.output import Listing
from meshswarm.store.view import Table, View

if TYPE_CHECKING:
    from meshswarm.client import Client

app = typer.Typer(no_args_is_help=True)


@app.callback()
def network() -> None:
    """List the networks in which services reach each other."""


@app.command("ls")
@list_command(Table.NETWORKS, Table.NODES, Table.SERVICES)
async def ls(_: "Client", view: View) -> Listing:
    """List the networks, and show whether they span hosts.

    For a network that stays within each host, the command says why, and what helps.

    Example: `meshswarm network ls --filter spans_hosts=no`
    """
    return networks(view)
