"""`meshswarm network`: list the networks of services."""

from typing import TYPE_CHECKING

import typer

from meshswarm.cli.networks.rows import networks
from meshswarm.cli.terminal.listing import Filters, Watch, show_list
from meshswarm.cli.terminal.options import Output, Stale, options_of
from meshswarm.cli.terminal.output import Listing
from meshswarm.store.view import Table, View

if TYPE_CHECKING:
    from meshswarm.client import Client

app = typer.Typer(no_args_is_help=True)


@app.callback()
def network() -> None:
    """List the networks in which services reach each other."""


@app.command("ls")
def ls(
    ctx: typer.Context,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """List the networks, and show whether they span hosts.

    For a network that stays within each host, the command says why, and what helps.

    Example: `meshswarm network ls --filter spans_hosts=no`
    """

    async def make(_: "Client", view: View) -> Listing:
        return networks(view)

    tables = (Table.NETWORKS, Table.NODES, Table.SERVICES)
    show_list(options_of(ctx, output, stale=stale), tables, make, filters=filters, watch=watch)
