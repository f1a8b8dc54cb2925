"""`meshswarm node autoscale`: declare a pool of nodes that follows the load, and show its state."""

from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.pools import rows
from meshswarm.cli.terminal.options import Options, Output, options_of
from meshswarm.cli.terminal.output import show
from meshswarm.cli.terminal.rows import effects
from meshswarm.errors import NotFound
from meshswarm.features.pools.decide.steps import TABLES
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.lookups.names import meant
from meshswarm.store.view import Table, View

if TYPE_CHECKING:
    from meshswarm.client import Client

Name = Annotated[
    str | None,
    typer.Argument(
        metavar="[POOL]", help="The name of the pool. Without it, all pools are listed."
    ),
]
Provider = Annotated[
    str | None,
    typer.Option(
        metavar="'PROGRAM ARGS'",
        help="The command that adds, removes and lists hosts. It runs on the leader, without a "
        "shell.",
    ),
]
Min = Annotated[
    int | None,
    typer.Option("--min", min=0, metavar="N", help="The fewest nodes.", show_default="0"),
]
Max = Annotated[int | None, typer.Option("--max", min=0, metavar="N", help="The most nodes.")]
Cpus = Annotated[str | None, typer.Option(metavar="N", help="The CPUs of a new node.")]
Memory = Annotated[
    str | None, typer.Option(metavar="SIZE", help="The memory of a new node, such as 8G.")
]
Platform = Annotated[
    str | None,
    typer.Option(metavar="OS/ARCH", help="The platform of a new node.", show_default="linux/amd64"),
]
Runtimes = Annotated[
    list[str] | None,
    typer.Option(
        "--runtime",
        metavar="KIND",
        help="A new node runs `docker` or `process` tasks. Repeat the option for both.",
        show_default="docker",
    ),
]
Labels = Annotated[
    list[str] | None,
    typer.Option(
        "--label",
        metavar="NAME=VALUE",
        help="Give new nodes this label. Repeat the option for more; they replace earlier ones.",
    ),
]
Devices = Annotated[
    list[str] | None,
    typer.Option(
        "--device",
        metavar="KIND=N",
        help="A new node has this number of devices, such as gpu=2. Repeat the option for more.",
    ),
]
Idle = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION",
        help="Remove a node once its tasks have fitted on other nodes for this time.",
        show_default="10m",
    ),
]
JoinTimeout = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION",
        help="Give up a new node that is not ready after this time.",
        show_default="10m",
    ),
]
RemoveDown = Annotated[
    str | None,
    typer.Option(
        metavar="DURATION|never",
        help="Delete the host of a node that has been down for this time, unless other nodes went "
        "down with it.",
        show_default="24h",
    ),
]
Remove = Annotated[bool, typer.Option("--rm", help="Delete the pool. It must have no nodes.")]
KeepNodes = Annotated[
    bool, typer.Option("--keep-nodes", help="With --rm, keep the pool's nodes as ordinary workers.")
]


def autoscale(
    ctx: typer.Context,
    name: Name = None,
    provider: Provider = None,
    min_nodes: Min = None,
    max_nodes: Max = None,
    cpus: Cpus = None,
    memory: Memory = None,
    platform: Platform = None,
    runtimes: Runtimes = None,
    labels: Labels = None,
    devices: Devices = None,
    idle: Idle = None,
    join_timeout: JoinTimeout = None,
    remove_down: RemoveDown = None,
    remove: Remove = False,
    keep_nodes: KeepNodes = False,
    output: Output = None,
) -> None:
    """Let a pool of workers follow the load, or show its state.

    The leader asks the provider for nodes when tasks wait for room, and drains and removes idle
    nodes. Options that you leave out keep their values. Without options, the command shows the pool
    and what it waits for. Only admins may use it.

    Example: `meshswarm node autoscale burst --provider /opt/provider --max 5 --cpus 4 --memory 8G`
    """
    from meshswarm.actions.autoscaling import put_pool, remove_pool
    from meshswarm.cli.pools.settings import Flags, spec_of

    flags = Flags(
        provider=provider,
        min_nodes=min_nodes,
        max_nodes=max_nodes,
        cpus=cpus,
        memory=memory,
        platform=platform,
        runtimes=runtimes or None,
        labels=labels or None,
        devices=devices or None,
        idle=idle,
        join_timeout=join_timeout,
        remove_down=remove_down,
    )
    options, changes = options_of(ctx, output), flags != Flags()
    if keep_nodes and not remove:
        raise typer.BadParameter("it needs --rm", param_hint="--keep-nodes")
    if remove and changes:
        raise typer.BadParameter("it cannot be combined with settings", param_hint="--rm")
    if not (remove or changes):
        _show(options, name)
    elif name is None:
        raise typer.BadParameter("name the pool that is to change", param_hint="POOL")
    elif remove:
        outcome = ask(options, partial(remove_pool, name=name, keeps_nodes=keep_nodes))
        show(options, effects(outcome.effects))
    else:
        outcome = ask(options, partial(put_pool, name=name, edit=partial(spec_of, flags)))
        show(options, effects(outcome.effects))


def _show(options: Options, name: str | None) -> None:
    async def read(client: "Client") -> View:
        await client.read(Table.NODE_POOLS)  # by itself, a hidden table is refused
        return await client.read(*TABLES)

    view = ask(options, read)
    at_ms = max(now_ms(), view.clock_ms)
    if name is None:
        show(options, rows.pools(view, at_ms))
    elif name in view.node_pools:
        rows.show_pool(options, rows.pool_row(view, view.node_pools[name], at_ms))
    else:
        hint = meant(name, view.node_pools, "meshswarm node autoscale")
        raise NotFound(f"there is no pool {name!r}", hint=hint)
