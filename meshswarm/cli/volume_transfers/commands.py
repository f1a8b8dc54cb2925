"""`meshswarm volume move` and `volume moves`: take a volume and its tasks to another node."""

import asyncio
import secrets
from contextlib import aclosing
from typing import TYPE_CHECKING, Annotated

import typer

from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.complete import complete_node
from meshswarm.cli.terminal.listing import Filters, Watch, show_list
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Detach, Options, Output, Stale, options_of, seconds_of
from meshswarm.cli.terminal.output import Column, Listing, show
from meshswarm.cli.terminal.rows import effects, instant
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.control.volumes.transfer_locks import state_of
from meshswarm.errors import Conflict, Invalid, MeshswarmError, NotFound, WaitTimedOut
from meshswarm.features.volume_transfers.decide import holder_of, plan_move
from meshswarm.formats.wording import listed, span
from meshswarm.model.volume_set import TakeoverKind, VolumeSet
from meshswarm.model.volume_transfer import TransferKind, TransferPhase, VolumeTransfer
from meshswarm.store.lookups.volume_sets import sets_by_volume, sorted_sets
from meshswarm.store.lookups.volume_transfers import name_of, title_of, transfer_using, unfinished
from meshswarm.store.topics.volume_transfers import BeginTransfer, CancelTransfer
from meshswarm.store.view import Table, View

if TYPE_CHECKING:
    from meshswarm.client import Client

START_S = 300.0
"""How long to wait for the tasks once their data has moved."""

Volume = Annotated[
    str, typer.Argument(metavar="VOLUME", help="The volume's name, as `volume ls` shows it.")
]
To = Annotated[
    str | None,
    typer.Option(
        "--to", metavar="NODE", help="The node that gets the volume.", autocompletion=complete_node
    ),
]
From = Annotated[
    str | None,
    typer.Option(
        "--from",
        metavar="NODE",
        help="The node that has the volume, if several have one of this name.",
        autocompletion=complete_node,
    ),
]
Cancel = Annotated[
    bool,
    typer.Option("--cancel", help="Give up the volume's move or restore, and keep the old data."),
]
Force = Annotated[
    bool,
    typer.Option(
        "--force",
        help="Move even if tasks lose their unnamed volumes. With --cancel, give up even a "
        "restore that has replaced some of the data.",
    ),
]
MoveTimeout = Annotated[
    float | None,
    typer.Option(
        "--timeout",
        parser=seconds_of,
        metavar="DURATION",
        help="Stop waiting after this time, such as 90s or 5m. The cluster continues on its own. "
        "By default the data may take any time, and the tasks five more minutes.",
    ),
]


def move(
    ctx: typer.Context,
    volume: Volume,
    to: To = None,
    source: From = None,
    cancel: Cancel = False,
    force: Force = False,
    detach: Detach = False,
    output: Output = None,
    timeout: MoveTimeout = None,
) -> None:
    """Move a volume to another node, with the tasks that use it.

    That node first gets the images. Then the tasks stop, and start there once all data is checked
    and on the disk. Their other named volumes move too. Then the old copy is removed. If the move
    fails, the tasks start where they were. A volume with a standby is copied while its tasks
    keep running, and its former node keeps a copy.

    Example: `meshswarm volume move shop_data --to n2`
    """
    options = options_of(ctx, output)
    if cancel:
        ask(options, lambda client: _cancel(client, options, volume, source, force))
        return
    if to is None:
        raise typer.BadParameter("name the node that gets the volume", param_hint="--to")
    try:
        ask(
            options,
            lambda client: _move(client, options, volume, source, to, force, detach, timeout),
        )
    except KeyboardInterrupt:
        say(
            "interrupted: the cluster completes the move; `meshswarm volume moves` shows how far, "
            f"and `meshswarm volume move {volume} --cancel` gives it up"
        )
        raise typer.Exit(130) from None


async def _move(
    client: "Client",
    options: Options,
    volume: str,
    source: str | None,
    to: str,
    force: bool,
    detach: bool,
    timeout_s: float | None,
) -> None:
    from meshswarm.actions.standby import takeovers
    from meshswarm.actions.waiting.slots import Goal
    from meshswarm.actions.waiting.wait import TABLES
    from meshswarm.cli.terminal.progress import printing, wait

    view = await client.read(*TABLES)
    in_set = sets_by_volume(view).get(volume)
    if in_set is not None and (source is None or view.find_node(source).id == in_set.owner):
        with printing(options) as tell:
            await takeovers.move(
                client, volume, to, force=force, detach=detach, wait_s=timeout_s, tell=tell
            )
        return
    target = view.find_node(to)
    holder = holder_of(view, volume) if source is None else view.find_node(source).id
    begun = transfer_using(view, holder, volume)
    if holder == target.id:
        if begun is not None and begun.target != holder:
            hint = f"meshswarm volume move {volume} --cancel"
            raise Conflict(f"{volume} is being moved away from {target.name}", hint=hint)
        show(options, effects([(volume, "unchanged")]))
        return
    plan = plan_move(view, volume, holder, target)
    if begun is not None and begun.target == target.id:
        move_id = begun.id
    elif plan.unnamed and not force:
        raise Conflict(
            f"the unnamed volumes of {listed(plan.unnamed)} cannot move",
            hint="with --force their data is deleted, and the tasks start with new ones",
        )
    else:
        move_id, kind = secrets.token_hex(6), TransferKind.MOVE
        await client.propose(
            BeginTransfer(id=move_id, kind=kind, names=plan.names, source=holder, target=target.id)
        )
    if others := plan.names[1:]:
        say(f"also moving {listed(others)}, which the same tasks need")
    start_s = START_S if detach else await _follow_within(client, move_id, volume, timeout_s)
    show(options, effects([(name, "moving" if detach else "moved") for name in plan.names]))
    if plan.services and not detach:
        await wait(client, options, Goal(whole=frozenset(plan.services)), start_s)


async def _follow_within(
    client: "Client", move_id: str, volume: str, timeout_s: float | None
) -> float:
    """Follow a move, and return how many seconds are left to wait for its tasks."""
    if timeout_s is None:
        await follow(client, move_id)
        return START_S
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    try:
        async with asyncio.timeout_at(deadline_s):
            await follow(client, move_id)
    except TimeoutError:
        raise WaitTimedOut(
            f"{volume} has not moved within {span(1_000 * timeout_s)}; the cluster continues",
            hint="`meshswarm volume moves` shows how far it is, and "
            f"`meshswarm volume move {volume} --cancel` gives it up",
        ) from None
    return max(deadline_s - loop.time(), 1.0)


async def follow(client: "Client", transfer_id: str) -> None:
    """Show the progress of a move or restore until the new data is in use; raise if it fails."""

    said = warned = ""
    async with aclosing(client.watch(Table.VOLUME_TRANSFERS, Table.NODES)) as views:
        async for view in views:
            if (row := view.volume_transfers.get(transfer_id)) is None:
                continue  # this manager has not applied the beginning yet
            state = state_of(view, row)
            if row.message != warned and not row.phase.is_failure:
                say(f"warning: {(warned := row.message)}")
            if row.phase.is_open:
                if state != said:
                    say(f"{row.names[0]}: {(said := state)}")
            elif row.worker is None or row.obstacle or is_lost(view, row.worker):
                if row.phase.is_failure:
                    raise MeshswarmError(f"{title_of(view, row)} was given up: {state}")
                if row.worker is not None:
                    say(f"warning: {state}")
                return


async def _cancel(
    client: "Client", options: Options, volume: str, source: str | None, force: bool
) -> None:
    from meshswarm.actions.standby.takeovers import cancel_move
    from meshswarm.cli.terminal.progress import printing

    view = await client.read(Table.VOLUME_TRANSFERS, Table.NODES, Table.VOLUME_SETS)
    if (in_set := sets_by_volume(view).get(volume)) is not None and in_set.moves_to is not None:
        with printing(options) as tell:
            await cancel_move(client, in_set, tell)
        return
    rows = [row for row in unfinished(view) if volume in row.names and row.phase.is_open]
    if source is not None:
        rows = [row for row in rows if row.source == view.find_node(source).id]
    if not rows:
        raise NotFound(f"{volume} is not being moved", hint="meshswarm volume moves")
    if len(rows) > 1:
        raise Invalid(f"{volume} is being moved from several nodes", hint="add --from NODE")
    await client.propose(CancelTransfer(id=rows[0].id, force=force))
    show(options, effects([(name, "cancelled") for name in rows[0].names]))


def moves(
    ctx: typer.Context,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """List the present and the latest moves and restores of volumes.

    Example: `meshswarm volume moves --watch`
    """

    async def make(client: "Client", view: View) -> Listing:
        rows = sorted(view.volume_transfers.values(), key=lambda row: row.started_at_ms)
        sets = filter(None, (_set_row(view, row) for row in sorted_sets(view)))
        return Listing(
            columns=(
                Column("VOLUMES", "volumes", is_kept=True),
                Column("KIND", "kind"),
                Column("FROM", "from", is_kept=True),
                Column("TO", "to", is_kept=True),
                Column("PHASE", "phase", is_kept=True),
                Column("STARTED", "started", is_wide=True),
                Column("MESSAGE", "message", is_note=True),
            ),
            rows=[*(transfer_row(view, row) for row in rows), *sets],
        )

    tables = (Table.VOLUME_TRANSFERS, Table.NODES, Table.VOLUME_SETS)
    show_list(options_of(ctx, output, stale=stale), tables, make, filters=filters, watch=watch)


def _set_row(view: View, row: VolumeSet) -> dict[str, object] | None:
    """Return the move of a set that is under way, as a transfer."""
    from meshswarm.actions.standby.takeovers import switched

    step = row.takeover if row.takeover and row.takeover.kind is TakeoverKind.PLANNED else None
    if not row.names or (target := step.target if step else row.moves_to) is None:
        return None
    move = VolumeTransfer(
        id=row.id,
        kind=TransferKind.MOVE,
        names=row.names,
        source=row.owner,
        target=target,
        phase=TransferPhase.STOPPING if step and not step.is_stopped else TransferPhase.COPYING,
        started_at_ms=step.began_ms if step else 0,
    )
    return transfer_row(view, move) | {"message": switched(row)(view, row)}


def transfer_row(view: View, row: VolumeTransfer) -> dict[str, object]:
    """Return a transfer as JSON has it."""
    return {
        "id": row.id,
        "name": row.names[0],
        "volumes": list(row.names),
        "kind": row.kind.value,
        "from": name_of(view, row.source),
        "to": name_of(view, row.target),
        "phase": row.phase.value,
        "copied_bytes": row.copied_bytes,
        "total_bytes": row.total_bytes or None,
        "started": instant(row.started_at_ms),
        "message": row.message if row.phase.is_over else state_of(view, row),
    }
