"""The commands of `meshswarm dev`."""

import asyncio
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.answers import Answer, leader_of
from meshswarm.cli.contexts.connection import return_from_dev
from meshswarm.cli.nodes.node_home import require_linux
from meshswarm.cli.terminal.arguments import DataDir
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Options, Output, options_of
from meshswarm.cli.terminal.output import Column, Listing, show, show_document
from meshswarm.dev import layout, supervisor
from meshswarm.dev.cluster import Cost, cost_of_losing_leader
from meshswarm.dev.layout import Layout
from meshswarm.errors import Unavailable
from meshswarm.formats.wording import count, seconds
from meshswarm.node.process_files import Pulse, noted, pulse
from meshswarm.reports.plain import plain
lazy from meshswarm.cli.dev import run
lazy from meshswarm.cli.dev.live import program

app = typer.Typer()

Node = Annotated[str, typer.Argument(help="The name of the node.", metavar="NODE")]
NodeOrLeader = Annotated[
    str, typer.Argument(help="The name of the node, or `leader`.", metavar="NODE|leader")
]


@app.callback(invoke_without_command=True)
def dev(
    ctx: typer.Context,
    nodes: Annotated[
        int | None,
        typer.Option(
            "--nodes", min=1, max=9, metavar="N", help="The number of nodes.", show_default="3"
        ),
    ] = None,
    deploy: Annotated[
        Path | None, typer.Option("--deploy", metavar="FILE", help="Deploy this Compose file.")
    ] = None,
    data_dir: Annotated[
        Path | None,
        typer.Option(
            "--data-dir",
            metavar="DIR",
            help="The folder for the data of the cluster. Name the same folder again to resume "
            "the cluster with its services.",
            show_default="a temporary folder; with --detach ~/.local/share/meshswarm/dev",
        ),
    ] = None,
    detach: Annotated[
        bool,
        typer.Option(
            "--detach", "-d", help="Run the cluster in the background until `meshswarm dev stop`."
        ),
    ] = False,
) -> None:
    """Start a test cluster on this host, and show it live.

    Commands go to this cluster while it runs. Ctrl-C stops it with all that it started. Each node
    is a process of its own, with real elections, disks and encryption.

    Example: `meshswarm dev --deploy compose.yml`
    """
    require_linux()
    if ctx.invoked_subcommand is not None:
        return
    options = options_of(ctx)
    wanted = run.Wanted(nodes=nodes, deploy=deploy, data_dir=data_dir)
    if detach:
        run.in_background(options, wanted)
    else:
        raise typer.Exit(run.in_foreground(options, wanted))


@app.command("supervise", hidden=True)
def supervise(
    data_dir: Annotated[Path, typer.Option("--data-dir", help="The folder of the cluster.")],
) -> None:
    """Run the nodes of a cluster in the background, for `dev --detach`.

    Example: `meshswarm dev supervise --data-dir DIR`
    """
    asyncio.run(supervisor.supervise(layout.find(data_dir)))


@app.command("status")
def status(ctx: typer.Context, data_dir: DataDir = None, output: Output = None) -> None:
    """List the nodes with their processes, and show which one leads.

    Example: `meshswarm dev status -o json`
    """
    options = options_of(ctx, output)
    layout = _layout(ctx, data_dir)
    any_runs = any(noted(node.mark) is not None for node in layout.nodes())
    leader = _leader(options, layout) if any_runs else None
    rows: list[dict[str, object]] = []
    for node in layout.nodes():
        mark = noted(node.mark)
        how = pulse(mark)
        rows.append(
            {
                "name": node.name,
                "pid": None if mark is None else mark.pid,
                "running": how is not Pulse.ENDED,
                "leader": node.name == leader,
                "state": how.value,
                "log": str(node.log),
            }
        )
    columns = (
        Column("NAME", "name"),
        Column("PID", "pid"),
        Column("STATE", "state"),
        Column("LEADER", "leader"),
        Column("LOG", "log", is_wide=True),
    )
    show(options, Listing(columns=columns, rows=rows))


@app.command("stop")
def stop(ctx: typer.Context, data_dir: DataDir = None) -> None:
    """Stop the nodes and all tasks, and keep the data.

    Commands then go to the earlier context again.

    `meshswarm dev --detach --data-dir DIR` resumes the cluster.

    Example: `meshswarm dev stop`
    """
    try:
        run.stop(_layout(ctx, data_dir))
    finally:  # the folder of a crashed cluster may be gone
        return_from_dev()


@app.command("kill")
def kill(
    ctx: typer.Context, node: NodeOrLeader, data_dir: DataDir = None, output: Output = None
) -> None:
    """Kill a node and all its tasks, as when a host fails.

    `kill leader` waits until the cluster has recovered, and prints how long that took.

    Example: `meshswarm dev kill leader`
    """
    layout = _layout(ctx, data_dir)
    if node == "leader":
        _kill_leader(options_of(ctx, output), layout)
        return
    run.aim(layout.node(node))()
    _say_how_back(node)


def _kill_leader(options: Options, layout: Layout) -> None:
    async def measure() -> Cost:
        async with options.connect(layout.client) as client:
            return await cost_of_losing_leader(client, lambda name: run.aim(layout.node(name)))

    cost = asyncio.run(measure())
    if options.wants_document:
        show_document(options, plain(cost))
    else:
        print(f"killed the leader, {cost.lost}")
        print(f"new leader {cost.leader}, in term {cost.term}, after {seconds(cost.leader_s)}")
        if cost.replaced_s is not None:
            replicas = count(cost.replicas, "replica")
            print(f"{replicas} replaced on other nodes after {seconds(cost.replaced_s)}")
        for name in cost.waiting:
            print(f"{name} waits for {cost.lost}, which has its volumes")
        for name in cost.not_replaced:
            service = name.rpartition(".")[0]
            print(f"{name} has no replacement; `{program()} why {service}` says why")
    _say_how_back(cost.lost)


def _say_how_back(node: str) -> None:
    say(f"{node} is lost; `{program()} dev start {node}` brings it back")


@app.command("start")
def start(ctx: typer.Context, node: Node, data_dir: DataDir = None) -> None:
    """Start a killed node again, with the data on its disk.

    Example: `meshswarm dev start n1`
    """
    layout = _layout(ctx, data_dir)
    run.start(layout, layout.node(node))
    say(f"{node} started")


@app.command("pause")
def pause(ctx: typer.Context, node: NodeOrLeader, data_dir: DataDir = None) -> None:
    """Freeze a node: it stops answering, and its tasks keep running.

    Example: `meshswarm dev pause n2`
    """
    layout = _layout(ctx, data_dir)
    name = _leader_name(options_of(ctx), layout) if node == "leader" else node
    run.pause(layout.node(name))
    say(f"{name} is frozen; `meshswarm dev resume {name}` lets it go on")


@app.command("resume")
def resume(ctx: typer.Context, node: Node, data_dir: DataDir = None) -> None:
    """Let a frozen node continue.

    Example: `meshswarm dev resume n2`
    """
    run.resume(_layout(ctx, data_dir).node(node))
    say(f"{node} goes on")


def _layout(ctx: typer.Context, data_dir: Path | None) -> Layout:
    """Return the chosen cluster.

    `--data-dir` may stand after the name of the command, or before it, behind `dev`.
    """
    above: str | None = ctx.parent.params.get("data_dir") if ctx.parent is not None else None
    chosen = data_dir or (Path(above) if above else None)
    context = options_of(ctx).context
    if chosen is None and context is not None and layout.Layout(context.parent).nodes():
        chosen = context.parent  # the context of a dev cluster means that cluster
    return layout.find(chosen)


def _leader(options: Options, layout: Layout) -> str | None:
    """Return the name of the leading node, or None."""

    async def statuses() -> list[Answer]:
        async with options.connect(layout.client) as client:
            return await client.statuses()

    leader = leader_of(asyncio.run(statuses()))
    return None if leader is None else leader.name


def _leader_name(options: Options, layout: Layout) -> str:
    name = _leader(options, layout)
    if name is None:
        raise Unavailable("there is no leader now", hint="meshswarm cluster status")
    return name
