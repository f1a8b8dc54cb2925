"""`meshswarm volume`: show which node has the volumes of which slot, and give up lost ones."""

from functools import partial
from typing import Annotated

import typer

from meshswarm.cli.disks import commands as disks
from meshswarm.cli.disks.commands import Lister
from meshswarm.cli.lazy import defer
from meshswarm.cli.terminal.complete import complete_node
from meshswarm.cli.terminal.listing import Filters, Watch, show_list
from meshswarm.cli.terminal.options import Output, Stale, options_of
from meshswarm.store.lookups.disks import TABLES
from meshswarm.store.view import Table
lazy from meshswarm.actions.volumes import survey
lazy from meshswarm.cli.terminal.progress import act

app = typer.Typer(
    no_args_is_help=True,
    help="List, move, back up and remove the volumes of all nodes.",
)


@app.command("ls")
def ls(
    ctx: typer.Context,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    size_timeout: disks.SizeTimeout = disks.SIZES_S,
    output: Output = None,
) -> None:
    """List the volumes of all nodes, with their services and sizes.

    Volumes that no service uses now are listed too, until `volume rm` or `volume prune --all`.
    Volumes with a standby show the node and the state of each copy.

    Example: `meshswarm volume ls --filter node=n1`
    """
    # A stale read may reach a manager of a release without transfers.
    tables = [table for table in TABLES if not stale or table is not Table.VOLUME_TRANSFERS]
    options = options_of(ctx, output, stale=stale)
    show_list(
        options, [*tables, Table.ROLLOUTS], Lister(size_timeout), filters=filters, watch=watch
    )


defer(app, "inspect", "meshswarm.cli.disks.commands:inspect_volumes")
defer(app, "rm", "meshswarm.cli.disks.commands:remove_volumes")
defer(app, "prune", "meshswarm.cli.disks.commands:prune_volumes")


@app.command("forget")
def forget(
    ctx: typer.Context,
    volumes: Annotated[
        list[str],
        typer.Argument(
            help="The names of the volumes in the container engine. SERVICE.SLOT stands for the "
            "unnamed volumes of a task.",
            metavar="VOLUME...",
        ),
    ],
    node: Annotated[
        list[str],
        typer.Option(
            "--node",
            metavar="NODE",
            help="The node that has the volumes. Repeat the option for more.",
            autocompletion=complete_node,
        ),
    ],
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Forget the volumes even if a task uses one, or a standby has a copy."
        ),
    ] = False,
    output: Output = None,
) -> None:
    """Let tasks start elsewhere without the data in these volumes.

    Use this command for volumes whose node is lost. Named volumes stay on their host; if they had a
    standby, `backup ls` lists them and their snapshots as replaced data. Their standby copies are
    deleted, and so are unnamed volumes that you name.

    Example: `meshswarm volume forget shop_data --node n1`
    """
    action = partial(survey.forget, volumes=volumes, nodes=node, force=force)
    act(options_of(ctx, output), action, "meshswarm volume ls")


defer(app, "move", "meshswarm.cli.volume_transfers:move")
defer(app, "moves", "meshswarm.cli.volume_transfers:moves")
defer(app, "takeover", "meshswarm.cli.volumes.group_commands:takeover")
defer(app, "backup", "meshswarm.cli.volumes.saving:backup")
defer(app, "restore", "meshswarm.cli.volumes.spellings:restore")
defer(app, "snapshot", "meshswarm.cli.volumes.group_commands:snapshot_app")
defer(app, "aside", "meshswarm.cli.volumes.spellings:retained_app")
defer(app, "backups", "meshswarm.cli.volumes.spellings:files_app")
