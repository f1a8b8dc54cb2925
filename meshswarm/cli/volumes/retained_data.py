"""`meshswarm volume aside`: list, save and remove the old data that nodes retain."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.actions.standby.takeovers import read_retained, remove_retained, retained_data
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.listing import Filters, Watch, show_listings
from meshswarm.cli.terminal.messages import confirm, say
from meshswarm.cli.terminal.options import Output, options_of
from meshswarm.cli.terminal.output import Column, Listing, Row, show
from meshswarm.cli.terminal.rows import effects
from meshswarm.cli.terminal.whole_file import STDOUT, check_target, written
from meshswarm.cli.volume_backups.saving import progress
from meshswarm.cli.volumes.standby import Yes
from meshswarm.client import Client
from meshswarm.errors import Invalid, NotFound
from meshswarm.formats.wording import listed, size
from meshswarm.model.node import Node
from meshswarm.model.standby_messages import RetainedData
from meshswarm.reports.wording import instant
from meshswarm.store.view import Table, View

app = typer.Typer(
    no_args_is_help=True, help="Save or delete data that a takeover or a snapshot has replaced."
)

WATCH_S = 2.0

Name = Annotated[
    str, typer.Argument(metavar="NAME", help="The name, as `volume aside ls` shows it.")
]


@app.command("ls")
def ls(
    ctx: typer.Context, filters: Filters = None, watch: Watch = False, output: Output = None
) -> None:
    """List the old data that nodes retain, the newest first.

    Example: `meshswarm volume aside ls`
    """

    async def once(client: Client) -> Listing:
        view = await client.read(Table.NODES)
        columns = (
            Column("NAME", "name", is_kept=True),
            Column("VOLUMES", "volumes", is_kept=True),
            Column("NODE", "node", is_kept=True),
            Column(
                "SIZE", lambda row: None if row["size_bytes"] is None else size(row["size_bytes"])
            ),
            Column("LAST WRITE", "last_write"),
            Column("SINCE", "since"),
        )
        return Listing(
            columns=columns, rows=[retained_row(*pair) for pair in await _all(client, view)]
        )

    async def ever(client: Client) -> AsyncGenerator[Listing]:
        while True:  # only the nodes know this data, so no change of the state announces it
            yield await once(client)
            await asyncio.sleep(WATCH_S)

    show_listings(options_of(ctx, output), once, ever, filters=filters, watch=watch)


def retained_row(node: Node, retained: RetainedData) -> Row:
    """Return retained data, for programs."""
    return {
        "name": retained.id,
        "volumes": list(retained.volumes),
        "node": node.name,
        "since": instant(retained.at_ms),
        "size_bytes": retained.size_bytes,
        "last_write": instant(retained.written_ms or 0),
    }


@app.command("save")
def save(
    ctx: typer.Context,
    name: Name,
    file: Annotated[
        Path, typer.Argument(metavar="FILE", help="The archive to write; - for standard output.")
    ],
    volume: Annotated[
        str | None,
        typer.Option("--volume", metavar="VOLUME", help="The volume to save, if NAME has several."),
    ] = None,
    force: Annotated[bool, typer.Option("--force", help="Replace FILE if it exists.")] = False,
    output: Output = None,
) -> None:
    """Write a retained volume to a tar archive.

    Example: `meshswarm volume aside save NAME shop_data.tar`
    """

    async def work(client: Client) -> str:
        node, retained = await _find(client, name)
        if volume is None and len(retained.volumes) != 1:
            raise Invalid(f"{name} has {listed(retained.volumes)}", hint="choose with --volume")
        chosen, total = volume or retained.volumes[0], 0
        with written(file) as target, progress("received") as report:
            async with aclosing(read_retained(client, node, retained, chosen)) as pieces:
                async for piece in pieces:
                    total += await asyncio.to_thread(target.write, piece)
                    report(total)
        return chosen

    options = options_of(ctx, output)
    check_target(file, force=force)
    saved = ask(options, work)
    if file != STDOUT:
        show(options, effects([(saved, "saved")]))


@app.command("rm")
def remove(ctx: typer.Context, name: Name, yes: Yes = False, output: Output = None) -> None:
    """Delete retained data.

    Example: `meshswarm volume aside rm NAME`
    """
    options = options_of(ctx, output)
    node, retained = ask(options, lambda client: _find(client, name))
    danger = (
        f"no other node has the last writes to {listed(retained.volumes)} that {node.name} keeps"
    )
    confirm(danger, "Delete them?", yes=yes)
    ask(options, lambda client: remove_retained(client, node, retained))
    show(options, effects([(name, "removed")]))


async def _all(client: Client, view: View) -> list[tuple[Node, RetainedData]]:
    found, silent = await retained_data(client, view)
    for name, why in sorted(silent.items()):
        say(f"warning: no answer from {name}: {why}")
    return found


async def _find(client: Client, name: str) -> tuple[Node, RetainedData]:
    for node, retained in await _all(client, await client.read(Table.NODES)):
        if retained.id == name:
            return node, retained
    raise NotFound(f"no node retains {name!r:.100}", hint="meshswarm volume aside ls")
