"""`meshswarm node autoscale`: declare a pool of nodes that follows the load, and show its state."""

import re
import shlex
from collections.abc import Callable, Sequence
from functools import partial
from typing import Annotated, Any

import typer
from attrs import frozen

from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.services.update.spec_edits import labelled, parsed
from meshswarm.cli.terminal.options import Format, Options, Output, options_of
from meshswarm.cli.terminal.output import WHOLE, Column, Listing, Row, cell, show, terminal_width
from meshswarm.cli.terminal.rows import effects
from meshswarm.cli.terminal.tables import hanging
from meshswarm.client import Client
from meshswarm.compose.attributes import parse_text
from meshswarm.errors import Invalid, NotFound
from meshswarm.features.pools.decide.provider_answers import (
    Draft,
    down_in_pool,
    named,
    tell_unknown,
)
from meshswarm.features.pools.decide.steps import TABLES, decide_pool
from meshswarm.formats.wording import age, size, span
from meshswarm.model.alert import words_of
from meshswarm.model.node import ARCHITECTURES
from meshswarm.model.node_pool import NodeOffer, NodePool, PoolNode, PoolPhase, PoolSpec
from meshswarm.model.resources import DeviceOffer, Resources
from meshswarm.model.service import RuntimeKind
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.wording import instant
from meshswarm.store.lookups.names import meant
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.autoscaling import put_pool, remove_pool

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

    The leader asks the provider for nodes when tasks wait for capacity, and drains and removes
    idle nodes. Options that you leave out keep their values. Without options, the command shows
    the pool and what it waits for. Only admins may use it.

    Example: `meshswarm node autoscale burst --provider /opt/provider --max 5 --cpus 4 --memory 8G`
    """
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
    async def read(client: Client) -> View:
        await client.read(Table.NODE_POOLS)  # by itself, a hidden table is refused
        return await client.read(*TABLES)

    view = ask(options, read)
    at_ms = max(now_ms(), view.clock_ms)
    if name is None:
        show(options, pools(view, at_ms))
    elif name in view.node_pools:
        show_pool(options, pool_row(view, view.node_pools[name], at_ms))
    else:
        hint = meant(name, view.node_pools, "meshswarm node autoscale")
        raise NotFound(f"there is no pool {name!r}", hint=hint)


def pools(view: View, now_ms: int) -> Listing:
    """List the pools."""

    def note(row: Any) -> str:
        down = f"down: {named(row['down'])}" if row["down"] else ""
        return "; ".join(filter(None, [down, row["why"], *row["problems"]]))

    return Listing(
        columns=(
            Column("POOL", "name", is_kept=True),
            Column("RUNNING", "running", is_kept=True),
            Column("COMING", "coming"),
            Column("MIN", "min"),
            Column("MAX", "max"),
            Column("NOTE", note, is_note=True),
        ),
        rows=[pool_row(view, pool, now_ms) for _, pool in sorted(view.node_pools.items())],
        if_empty="no pools yet; `meshswarm help node-autoscale` says how to declare one",
    )


def pool_row(view: View, pool: NodePool, now_ms: int) -> Row:
    """Return the row of a pool, with the reasons that the leader's own decision gives."""
    verdict, spec, state = decide_pool(view, pool, now_ms), pool.spec, pool.state
    problems = [
        state.error and f"attempt {state.failures} failed: {state.error}",
        *(f"{node.name}: {node.error}" for node in state.nodes if node.error),
        state.list_error,
        tell_unknown(state.unknown) if state.unknown else "",
    ]
    down = down_in_pool(Draft(view, pool, now_ms))
    # The leader also waits after its election, and clients do not know when that was.
    overdue = f"it is down, and is removed once the leader has led for {span(spec.join_ms)}"
    notes = dict(verdict.notes) | {name: verdict.notes.get(name) or overdue for name in down}
    return {
        "name": pool.name,
        "provider": shlex.join(spec.provider),
        "min": spec.min_nodes,
        "max": spec.max_nodes,
        "cpus": spec.offer.resources.nano_cpus / 1e9,
        "memory_bytes": spec.offer.resources.memory_bytes,
        "platform": f"{spec.offer.os}/{spec.offer.arch}",
        "runtimes": [kind.value for kind in spec.offer.runtimes],
        "labels": dict(spec.offer.labels),
        "devices": {offer.kind: offer.total for offer in spec.offer.devices},
        "idle_s": spec.idle_ms / 1_000,
        "join_timeout_s": spec.join_ms / 1_000,
        "remove_down_s": None if spec.remove_down_ms is None else spec.remove_down_ms / 1_000,
        "running": sum(node.phase is PoolPhase.RUNNING for node in state.nodes),
        "down": down,
        "coming": sum(node.phase.is_coming for node in state.nodes),
        "waiting_tasks": verdict.demand.tasks,
        "needed_nodes": verdict.demand.nodes,
        "why": verdict.why or None,
        "problems": [text for text in problems if text],
        "nodes": [node_row(node, notes.get(node.name, ""), now_ms) for node in state.nodes],
    }


def node_row(node: PoolNode, note: str, now_ms: int) -> Row:
    """Return the row of a pool's node."""
    return {
        "name": node.name,
        "phase": node.phase.value,
        "since": instant(node.since_ms),
        "age": age(node.since_ms, now_ms),
        "why": note or None,
    }


def show_pool(options: Options, row: Any) -> None:
    """Print a pool: its settings, what it waits for, and a table of its nodes."""
    columns = (
        Column("NODE", "name", is_kept=True),
        Column("PHASE", "phase", is_kept=True),
        Column("SINCE", "age"),
        Column("WHY", "why", is_note=True),
    )
    listing = Listing(columns=columns, rows=row["nodes"], document=row)
    if options.format in (Format.TABLE, Format.WIDE):
        pairs = (f"{key}={value}" for key, value in (row["labels"] | row["devices"]).items())
        cpus = f"{row['cpus']:g} CPU{'s' * (row['cpus'] != 1)}"
        down = f", {len(row['down'])} of them down" if row["down"] else ""
        offer = [cpus, size(row["memory_bytes"]), row["platform"]]
        lines = [
            ("nodes", f"{row['running']} running{down} (min {row['min']}, max {row['max']})"),
            ("new node", ", ".join([*offer, *row["runtimes"], *pairs])),
            ("provider", row["provider"]),
            ("idle time", span(1_000 * row["idle_s"])),
            ("if down", _down_time(row["remove_down_s"])),
            ("demand", row["why"] or "no task needs a further node"),
            *(("problem", text) for text in row["problems"]),
        ]
        width = terminal_width(options) or WHOLE
        print("\n".join(hanging(f"{title:11}", cell(text), width) for title, text in lines))
        if not row["nodes"]:
            return
        print()
    show(options, listing)


def _down_time(limit_s: float | None) -> str:
    if limit_s is None:
        return "the node's host stays"
    return f"the node's host is deleted after {span(1_000 * limit_s)}"


# --- from the options to the settings of a pool ---------------------------------------------------


@frozen(kw_only=True)
class Flags:
    """The options as typed; None for those that were left out."""

    provider: str | None = None
    min_nodes: int | None = None
    max_nodes: int | None = None
    cpus: str | None = None
    memory: str | None = None
    platform: str | None = None
    runtimes: Sequence[str] | None = None
    labels: Sequence[str] | None = None
    devices: Sequence[str] | None = None
    idle: str | None = None
    join_timeout: str | None = None
    remove_down: str | None = None


def spec_of(flags: Flags, present: PoolSpec | None) -> PoolSpec:
    """Return the present settings, or those of a new pool, changed by the flags."""
    needed = {
        "--provider": flags.provider,
        "--max": flags.max_nodes,
        "--cpus": flags.cpus,
        "--memory": flags.memory,
    }
    missing = [option for option, value in needed.items() if value is None]
    if present is None and missing:
        raise typer.BadParameter(f"a new pool needs {', '.join(missing)}")
    old = present or PoolSpec(provider=(), max_nodes=0)
    offer, has = old.offer, old.offer.resources
    system, arch = _read(flags.platform, _platform, (offer.os, offer.arch))
    return PoolSpec(
        provider=_read(flags.provider, _command, old.provider),
        min_nodes=_read(flags.min_nodes, int, old.min_nodes),
        max_nodes=_read(flags.max_nodes, int, old.max_nodes),
        idle_ms=_read(flags.idle, lambda text: _ms(text, "--idle"), old.idle_ms),
        join_ms=_read(flags.join_timeout, lambda text: _ms(text, "--join-timeout"), old.join_ms),
        remove_down_ms=_read(flags.remove_down, _down_ms, old.remove_down_ms),
        offer=NodeOffer(
            resources=Resources(
                nano_cpus=_read(flags.cpus, _cpus, has.nano_cpus),
                memory_bytes=_read(flags.memory, _memory, has.memory_bytes),
            ),
            devices=_read(flags.devices, lambda texts: tuple(map(_device, texts)), offer.devices),
            runtimes=_read(flags.runtimes, _runtimes, offer.runtimes),
            os=system,
            arch=arch,
            labels=_read(flags.labels, _labels, dict(offer.labels)),
        ),
    )


def _read[V, T](given: V | None, read: Callable[[V], T], otherwise: T) -> T:
    return otherwise if given is None else read(given)


def _command(text: str) -> tuple[str, ...]:
    try:
        return tuple(words_of(text, "--provider"))
    except Invalid as error:
        raise Invalid(error.message, where="--provider", hint=error.hint) from error


def _ms(text: str, option: str) -> int:
    return round(1_000 * parsed(parse_text.duration, text, option))


def _down_ms(text: str) -> int | None:
    return None if text == "never" else _ms(text, "--remove-down")


def _cpus(text: str) -> int:
    return parsed(parse_text.cpus, text, "--cpus")


def _memory(text: str) -> int:
    return parsed(parse_text.memory, text, "--memory")


def _labels(texts: Sequence[str]) -> dict[str, str]:
    for text in texts:
        if "=" not in text[1:]:
            raise typer.BadParameter(f"{text!r} is not NAME=VALUE", param_hint="--label")
    return labelled({}, texts, ())


def _platform(text: str) -> tuple[str, str]:
    found = re.fullmatch(r"(\w+)/([\w-]+)(/\w+)?", text.lower())
    if found is None:
        raise typer.BadParameter(f"{text!r} is not OS/ARCH", param_hint="--platform")
    return found[1], ARCHITECTURES.get(found[2], found[2])


def _device(text: str) -> DeviceOffer:
    found = re.fullmatch(r"([^=]+)=([0-9]{1,6})", text)
    if found is None:
        raise typer.BadParameter(f"{text!r} is not KIND=N", param_hint="--device")
    return DeviceOffer(kind=found[1], count=int(found[2]))


def _runtimes(texts: Sequence[str]) -> tuple[RuntimeKind, ...]:
    known = {kind.value: kind for kind in RuntimeKind}
    for text in texts:
        if text not in known:
            raise typer.BadParameter(
                f"{text!r} is not {' or '.join(known)}", param_hint="--runtime"
            )
    return tuple(known[text] for text in dict.fromkeys(texts))
