"""`meshswarm rebalance`: move tasks to nodes that joined or returned."""

from collections.abc import Sequence
from typing import Annotated

import typer

from meshswarm.actions.events import Tell
from meshswarm.actions.nodes.availability import move_tasks
from meshswarm.actions.waiting.wait import TABLES
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import WAIT_S, Detach, Output, Timeout, options_of
from meshswarm.cli.terminal.output import Column, Listing, show
from meshswarm.cli.terminal.progress import act
from meshswarm.client import Client
from meshswarm.control.scheduling.rebalance import Shift
from meshswarm.control.scheduling.rebalance import plan as planned_shifts
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.view import View


def rebalance(
    ctx: typer.Context,
    plan: Annotated[
        bool,
        typer.Option("--dry-run", "--plan", help="Show which tasks would move, and move none."),
    ] = False,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Spread tasks evenly over the nodes, and wait until it is done.

    Each task starts on its new node before the old one stops. A service moves as many tasks at a
    time as a rollout would replace. A service stays as it is while it is being rolled out or is
    unhealthy, or if its strategy packs nodes.

    Example: `meshswarm rebalance --dry-run`
    """
    options = options_of(ctx, output)

    async def work(client: Client, *, tell: Tell) -> None:
        view = await client.read(*TABLES)
        shifts = planned_shifts(view, now_ms())
        show(options, _listing(view, shifts))
        if not shifts:
            say("the cluster is balanced: nothing would move")
        elif not plan:
            await move_tasks(
                client, [shift.task_id for shift in shifts], None if detach else timeout, tell
            )

    act(options, work)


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
