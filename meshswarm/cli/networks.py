"""`meshswarm network`: list the networks of services."""

import typer

from meshswarm.cli.terminal.listing import list_command
from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.client import Client
from meshswarm.reports.overlay import Overlay, Transport, users_by_network
from meshswarm.store.lookups.ports import Users
from meshswarm.store.view import Table, View

app = typer.Typer(no_args_is_help=True)


@app.callback()
def network() -> None:
    """List the networks in which services reach each other."""


@app.command("ls")
@list_command(Table.NETWORKS, Table.NODES, Table.SERVICES)
async def ls(_: Client, view: View) -> Listing:
    """List the networks, and show whether they span hosts.

    For a network that stays within each host, the command says why, and what helps.

    Example: `meshswarm network ls --filter spans_hosts=no`
    """
    return networks(view)


def networks(view: View) -> Listing:
    """List the networks of services, and those in which tasks still have addresses."""
    overlay, users = Overlay(view), users_by_network(view)
    names = sorted({*users, *view.networks})
    return Listing(
        columns=(
            Column("NAME", "name", is_kept=True),
            Column("SCOPE", lambda row: "cluster" if row["spans_hosts"] else "host", is_kept=True),
            Column("SUBNET", "subnet"),
            Column("TRAFFIC", "traffic"),
            Column("SERVICES", "services"),
            Column("INTERNAL", "internal", is_wide=True),
            Column("MESSAGE", "message", is_note=True),
        ),
        rows=[network_row(view, overlay, name, users.get(name, ())) for name in names],
        if_empty="no networks yet; `meshswarm up -d -f FILE` makes those of a Compose file",
    )


def network_row(view: View, overlay: Overlay, name: str, users: Users) -> Row:
    """Return the row of a network."""
    row = view.networks.get(name)
    written = (given.get("subnet") for _, use in users for given in use.ipam.get("config", ()))
    transport = Transport.ENCRYPTED if row and row.encrypted else overlay.transport
    return {
        "name": name,
        "spans_hosts": row is not None,
        "subnet": row.subnet if row else next(filter(None, written), None),
        "traffic": transport.value if row else None,
        "internal": row.internal if row else any(use.internal for _, use in users),
        "services": [service.spec.name for service, _ in users],
        "message": overlay.why_local(name, users),
    }
