"""`meshswarm node` and `rebalance`: run the node of this host, and manage all nodes."""

import asyncio
import os
from collections.abc import Mapping, Sequence
from functools import cache, partial
from typing import Annotated

import typer

from meshswarm.actions.events import Tell
from meshswarm.answers import Answer, leader_of
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.lazy import defer
from meshswarm.cli.nodes.node_home import settings_file
from meshswarm.cli.project.choice import note_guess
from meshswarm.cli.tasks.ps import Every, show_tasks
from meshswarm.cli.tasks.task_list import task_row
from meshswarm.cli.terminal import rows
from meshswarm.cli.terminal.arguments import LabelAdd, LabelRm, Node, Nodes, ThisNode
from meshswarm.cli.terminal.listing import Filters, Watch, list_command
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import (
    WAIT_S,
    Detach,
    Format,
    NoWait,
    Output,
    Seconds,
    Stale,
    Timeout,
    options_of,
)
from meshswarm.cli.terminal.output import Column, Listing, show, show_document
from meshswarm.cli.terminal.rows import effects
from meshswarm.client import Client
from meshswarm.model.node import Availability
from meshswarm.model.task import Task
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.managers import votes_of
from meshswarm.reports.plain import plain
from meshswarm.settings import load_settings
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.nodes.availability import move_tasks, relabel, set_availability
lazy from meshswarm.actions.waiting.wait import TABLES
lazy from meshswarm.cli.services.update import spec_edits
lazy from meshswarm.cli.terminal.progress import act
lazy from meshswarm.compose.attributes import parse_text
lazy from meshswarm.control.scheduling.rebalance import Shift
lazy from meshswarm.control.scheduling.rebalance import plan as planned_shifts
lazy from meshswarm.node import lifecycle as node
lazy from meshswarm.node.process_files import die_with_parent

app = typer.Typer(
    no_args_is_help=True, help="Add, join, start, list, label, drain and remove nodes."
)

DRAIN_WAIT_S = Seconds(900)
"""The default time that `node drain` waits."""


@app.command("start")
def start(
    config: ThisNode = None,
    die_with: Annotated[
        int | None,
        typer.Option("--die-with", hidden=True, help="End when the process with this id ends."),
    ] = None,
) -> None:
    """Run the node of this host.

    The containers of its tasks keep running when the node stops.

    Example: `meshswarm node start --config /etc/meshswarm/node.toml`
    """
    if die_with is not None:
        die_with_parent(die_with)
    raise typer.Exit(node.run(load_settings(settings_file(config), os.environ)))


defer(app, "add", "meshswarm.cli.hosts.commands:add")
defer(app, "join", "meshswarm.cli.nodes.joining:join")


@app.command("ls")
@list_command(Table.NODES, Table.NETWORKS, Table.TASKS)
async def ls(client: Client, view: View) -> Listing:
    """List the nodes with their states, and show which one leads.

    Example: `meshswarm node ls --filter label=disk=ssd -o json`
    """
    answers = await client.statuses()
    leader = leader_of(answers)
    return rows.nodes(view, leader.id if leader else None, votes_of(answers))


@app.command("ps")
def ps(
    ctx: typer.Context,
    node: Node,
    every: Every = None,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """List the tasks of a node; `--all` adds ended tasks.

    Example: `meshswarm node ps n1 --filter state=running`
    """
    say_once = cache(say)

    def choose(view: View) -> list[Task]:
        note_guess(node, found := view.find_node(node), say_once)
        return view.tasks_on(found.id)

    show_tasks(
        options_of(ctx, output, stale=stale),
        choose,
        every,
        filters,
        watch=watch,
        tables=[Table.MEMBERS],
    )


@app.command("update")
def update(
    ctx: typer.Context,
    node: Node,
    label_add: LabelAdd = None,
    label_rm: LabelRm = None,
    output: Output = None,
) -> None:
    """Change the labels of a node.

    The placement constraints and preferences of services refer to these labels.

    Example: `meshswarm node update n1 --label-add disk=ssd --label-rm old`
    """
    options = options_of(ctx, output)
    if not label_add and not label_rm:
        raise typer.BadParameter("nothing to change", param_hint="--label-add, --label-rm")

    def edit(labels: Mapping[str, str]) -> Mapping[str, str]:
        return spec_edits.labelled(labels, label_add or (), label_rm or ())

    show(options, effects([(node, ask(options, lambda client: relabel(client, node, edit)))]))


@app.command("inspect")
def inspect(
    ctx: typer.Context,
    node: Node,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """Print the details of a node.

    Example: `meshswarm node inspect n1 -o json`
    """
    options = options_of(ctx, output, stale=stale)
    view, answers = ask(options, nodes_and_managers)
    leader = leader_of(answers)
    note_guess(node, found := view.find_node(node))
    leader_id, votes = leader.id if leader else None, votes_of(answers)
    row = dict(rows.node_row(view, found, leader_id, votes))
    live = [task for task in view.tasks_on(found.id) if task.is_live]
    document = {
        **row,
        "description": plain(found.description),
        "incarnation": found.incarnation,
        "running": [dict(task_row(view, task)) for task in live],
    }
    show_document(options, document)


@app.command("drain")
def drain(
    ctx: typer.Context,
    nodes: Nodes,
    deadline: Annotated[
        str | None,
        typer.Option(
            "--deadline",
            metavar="DURATION",
            help="Stop the tasks that are still on the nodes after this time, such as 10m.",
            show_default="tasks that no other node can take stay",
        ),
    ] = None,
    detach: NoWait = False,
    timeout: Timeout = DRAIN_WAIT_S,
    output: Output = None,
    force: Annotated[
        bool,
        typer.Option(
            "--force", help="Move services with a standby even if they lose unnamed volumes."
        ),
    ] = False,
) -> None:
    """Move all tasks off nodes, and wait until the nodes are empty.

    The nodes stay empty until `meshswarm node activate`. For services with `order: start-first`,
    the new task starts elsewhere before the old one stops. Other services move one task at a time,
    or as many as `max_unavailable` allows. Global tasks stop last.

    Example: `meshswarm node drain n2 --deadline 10m`
    """
    limit_s = (
        0.0 if deadline is None else spec_edits.parsed(parse_text.duration, deadline, "--deadline")
    )
    _set(ctx, nodes, "drain", limit_s, detach, timeout, output, force=force)


@app.command("pause")
def pause(ctx: typer.Context, nodes: Nodes, output: Output = None) -> None:
    """Give nodes no new tasks, and keep the running ones.

    Example: `meshswarm node pause n2`
    """
    _set(ctx, nodes, "pause", 0.0, True, 0.0, output)


@app.command("activate")
def activate(ctx: typer.Context, nodes: Nodes, output: Output = None) -> None:
    """Let paused or drained nodes take new tasks again.

    `meshswarm rebalance` moves some of the present tasks to them.

    Example: `meshswarm node activate n2`
    """
    _set(ctx, nodes, "active", 0.0, True, 0.0, output)


defer(app, "promote", "meshswarm.cli.nodes.members:promote")
defer(app, "demote", "meshswarm.cli.nodes.members:demote")
defer(app, "leave", "meshswarm.cli.nodes.members:leave")
defer(app, "rm", "meshswarm.cli.nodes.members:remove")
defer(app, "autoscale", "meshswarm.cli.pools.commands:autoscale")
defer(app, "provider", "meshswarm.cli.pools.providers:app")


def _set(
    ctx: typer.Context,
    nodes: list[str],
    word: str,
    drain_s: float,
    detach: bool,
    timeout_s: float,
    output: Format | None,
    *,
    force: bool = False,
) -> None:
    action = partial(
        set_availability, names=nodes, availability=Availability(word), drain_s=drain_s
    )
    wait_s = None if detach else timeout_s
    act(options_of(ctx, output), partial(action, wait_s=wait_s, force=force), "meshswarm node ls")


async def nodes_and_managers(client: Client) -> tuple[View, list[Answer]]:
    """Return the nodes with their tasks, and the status of each manager, read at the same time."""
    async with asyncio.TaskGroup() as group:
        view = group.create_task(
            client.read(Table.NODES, Table.MEMBERS, Table.NETWORKS, Table.TASKS), name="read nodes"
        )
        answers = group.create_task(client.statuses(), name="ask managers")
    return view.result(), answers.result()


# --- `meshswarm rebalance`: move tasks to nodes that joined or returned ---------------------------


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
