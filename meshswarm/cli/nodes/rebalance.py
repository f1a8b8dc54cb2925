"""`meshswarm rebalance`: move tasks to nodes that joined or returned."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from meshswarm.actions.waiting.slots import Goal
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import WAIT_S, Detach, Options, Output, Timeout, options_of
from meshswarm.cli.terminal.output import Column, Listing, show
from meshswarm.control.scheduling.rebalance import Shift, plan
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.commands import MoveTasks
from meshswarm.store.view import View

if TYPE_CHECKING:
    from meshswarm.client import Client


def rebalance(
    ctx: typer.Context,
    plan: Annotated[
        bool, typer.Option("--plan", help="Show which tasks would move, and move none.")
    ] = False,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Spread tasks evenly over the nodes, and wait until it is done.

    Each task starts on its new node before the old one stops. A service moves as many tasks at a
    time as a rollout would replace. A service stays as it is while it is being rolled out or is
    unhealthy, or if its strategy packs nodes.

    Example: `meshswarm rebalance --plan`
    """
    options = options_of(ctx, output)

    async def work(client: "Client") -> None:
        await _rebalance(client, options, only_plan=plan, detach=detach, timeout_s=timeout)

    try:
        ask(options, work)
    except KeyboardInterrupt:
        say("interrupted: the cluster completes the moves; `meshswarm service ls` shows how far")
        raise typer.Exit(130) from None


async def _rebalance(
    client: "Client", options: Options, *, only_plan: bool, detach: bool, timeout_s: float
) -> None:
    from meshswarm.actions.waiting.wait import TABLES
    from meshswarm.cli.terminal.progress import wait

    view = await client.read(*TABLES)
    shifts = plan(view, now_ms())
    show(options, _listing(view, shifts))
    if not shifts:
        say("the cluster is balanced: nothing would move")
    if not shifts or only_plan:
        return
    moved = tuple(shift.task_id for shift in shifts)
    await client.propose(MoveTasks(task_ids=moved))
    if not detach:
        await wait(client, options, Goal(moved=frozenset(moved), now_ms=now_ms()), timeout_s)


def _listing(view: View, shifts: Sequence[Shift]) -> Listing:
    return Listing(
        columns=(
            Column("TASK", "name", is_kept=True),
            Column("FROM", "from", is_kept=True),
            Column("TO", "to", is_kept=True),
            Column("ID", "id", is_wide=True),
        ),
        rows=[
            {
                "name": f"{shift.service}.{shift.slot}",
                "from": view.nodes[shift.source].name,
                "to": view.nodes[shift.target].name,
                "id": shift.task_id,
            }
            for shift in shifts
        ],
    )
