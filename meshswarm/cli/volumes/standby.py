"""`meshswarm volume takeover` and `volume snapshot`: commands for volumes with a standby."""

from functools import partial
from typing import Annotated

import typer

from meshswarm.actions.backups import copies
from meshswarm.actions.services.names import volume_name
from meshswarm.actions.standby import snapshots, takeovers
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.project.choice import volume_meant
from meshswarm.cli.terminal.listing import Filters, Watch, show_list
from meshswarm.cli.terminal.messages import confirm, say
from meshswarm.cli.terminal.options import WAIT_S, Detach, Format, Output, Timeout, options_of
from meshswarm.cli.terminal.output import Column, Listing, Row, show
from meshswarm.cli.terminal.progress import act
from meshswarm.cli.terminal.rows import effects
from meshswarm.cli.volume_transfers import Volume
from meshswarm.client import Client
from meshswarm.features.backup.decide.copies import snapshot_name
from meshswarm.model.standby import KeptSnapshot, VolumeGroup
from meshswarm.reports.wording import instant
from meshswarm.store.handlers.standby.volume_groups import find_kept
from meshswarm.store.lookups.standby import sorted_groups
from meshswarm.store.topics.standby import KeepSnapshot
from meshswarm.store.view import Table, View

TABLES = (Table.NODES, Table.HELD_VOLUMES, Table.VOLUME_SETS)

snapshot_app = typer.Typer(
    no_args_is_help=True, help="Keep and restore earlier states of volumes with a standby."
)

Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")]
Snapshot = Annotated[
    str, typer.Argument(metavar="SNAPSHOT", help="The name, as `volume snapshot ls` shows it.")
]


def takeover(
    ctx: typer.Context,
    volume: Volume,
    yes: Yes = False,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
    back: Annotated[
        bool,
        typer.Option(
            "--back",
            help="Undo a takeover if the service cannot start, or if its new node is lost too.",
        ),
    ] = False,
) -> None:
    """Let a standby take over although its copy is not in sync.

    A standby takes over from a lost or unhealthy node by itself, unless its copy may lack
    writes, beyond what `max_loss` allows, or its service was removed. This command says how much
    is lost, and asks.

    Example: `meshswarm volume takeover shop_data`
    """
    options = options_of(ctx, output)
    volume, wait_s = volume_meant(options, volume), None if detach else timeout
    if back:
        way = ask(options, partial(copies.plan_failback, volume=volume))
        confirm(way.loss, "Go back?", yes=yes)
        action = partial(copies.fail_back, plan=way, wait_s=wait_s)
    else:
        plan = ask(options, partial(takeovers.plan_takeover, volume=volume))
        confirm(plan.loss, "Take over?", yes=yes)
        action = partial(takeovers.take_over, plan=plan, wait_s=wait_s)
    act(options, action, "meshswarm volume ls")


@snapshot_app.command("create")
def create(
    ctx: typer.Context,
    volume: Volume,
    message: Annotated[
        str,
        typer.Option(
            "--message",
            "-m",
            metavar="TEXT",
            help="Say what the snapshot is for.",
            show_default=False,
        ),
    ] = "",
    output: Output = None,
) -> None:
    """Take a snapshot while the tasks keep running.

    It also contains the volumes that move with this one.

    Example: `meshswarm volume snapshot create shop_data -m "before the import"`
    """
    options = options_of(ctx, output)

    async def work(client: Client) -> str:
        view = await client.read(*TABLES)
        row = takeovers.volume_group_with(view, volume_name(view, volume))
        name = await snapshots.keep(client, view, row, KeepSnapshot(id=row.id, label=message))
        if options.format in (Format.TABLE, Format.WIDE):
            return snapshot_name(row, name)
        say(f"`meshswarm backup ls` lists it as {snapshot_name(row, name)}")
        return name

    show(options, effects([(ask(options, work), "created")]))


@snapshot_app.command("ls")
def ls(
    ctx: typer.Context,
    volume: Annotated[
        str | None, typer.Argument(metavar="[VOLUME]", help="List only this volume's snapshots.")
    ] = None,
    filters: Filters = None,
    watch: Watch = False,
    output: Output = None,
) -> None:
    """List the snapshots, the oldest first.

    Example: `meshswarm volume snapshot ls shop_data`
    """

    async def make(_: Client, view: View) -> Listing:
        rows = (
            sorted_groups(view)
            if volume is None
            else [takeovers.volume_group_with(view, volume_name(view, volume))]
        )
        kept = sorted(
            (snapshot for row in rows for snapshot in row.kept), key=lambda snapshot: snapshot.at_ms
        )
        columns = (
            Column("NAME", "name", is_kept=True),
            Column("VOLUMES", "volumes", is_kept=True),
            Column("CREATED", lambda row: row["created_at"] if row["taken"] else "not yet"),
            Column("STACK REVISION", "stack_revision"),
            Column("MESSAGE", "message", is_note=True),
        )
        return Listing(columns=columns, rows=[snapshot_row(snapshot) for snapshot in kept])

    show_list(options_of(ctx, output), TABLES, make, filters=filters, watch=watch)


def snapshot_row(kept: KeptSnapshot) -> Row:
    """Return a snapshot for programs."""
    return {
        "name": kept.name,
        "volumes": list(kept.names),
        "created_at": instant(kept.at_ms),
        "taken": kept.is_taken,
        "stack": kept.stack or None,
        "stack_revision": kept.stack_revision if kept.stack else None,
        "message": kept.label,
    }


@snapshot_app.command("restore")
def restore(
    ctx: typer.Context,
    volume: Volume,
    snapshot: Snapshot,
    yes: Yes = False,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Return to a snapshot, and restart the tasks with it.

    The volumes that move with this one return too. The present data is retained.

    Example: `meshswarm volume snapshot restore shop_data kept-412-1767225600000`
    """
    options = options_of(ctx, output)
    volume = volume_meant(options, volume)
    row = takeovers.volume_group_with(ask(options, lambda client: client.read(*TABLES)), volume)
    snapshot = _stored_name(row, snapshot)
    confirm(snapshots.loss_in_words(row, find_kept(row, snapshot)), "Restore?", yes=yes)
    action = partial(snapshots.restore, row=row, name=snapshot, wait_s=None if detach else timeout)
    act(options, action, "meshswarm volume ls")


@snapshot_app.command("rm")
def remove(ctx: typer.Context, volume: Volume, snapshot: Snapshot, output: Output = None) -> None:
    """Delete a snapshot on all nodes.

    Example: `meshswarm volume snapshot rm shop_data kept-412-1767225600000`
    """
    options = options_of(ctx, output)
    volume = volume_meant(options, volume)
    row = takeovers.volume_group_with(ask(options, lambda client: client.read(*TABLES)), volume)
    outcome = ask(options, partial(snapshots.drop, volume=volume, name=_stored_name(row, snapshot)))
    show(options, effects([(snapshot, effect) for _, effect in outcome.effects]))


def _stored_name(row: VolumeGroup, name: str) -> str:
    """Return the stored name of a snapshot, which may be given as `backup ls` shows it."""
    return next(
        (snapshot.name for snapshot in row.kept if snapshot_name(row, snapshot.name) == name), name
    )
