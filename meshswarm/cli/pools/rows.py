"""Make and print the state of pools. The keys of rows are the JSON contract."""

import shlex
from typing import Any

from meshswarm.cli.terminal.options import Format, Options
from meshswarm.cli.terminal.output import WHOLE, Column, Listing, Row, cell, show, terminal_width
from meshswarm.cli.terminal.tables import hanging
from meshswarm.features.pools.decide.down_hosts import down_in_pool
from meshswarm.features.pools.decide.draft import Draft
from meshswarm.features.pools.decide.provider_answers import named, tell_unknown
from meshswarm.features.pools.decide.steps import decide_pool
from meshswarm.formats.wording import age, size, span
from meshswarm.model.node_pool import NodePool, PoolNode, PoolPhase
from meshswarm.reports.wording import instant
from meshswarm.store.view import View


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
        *(f"{one.name}: {one.error}" for one in state.nodes if one.error),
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
        "devices": {one.kind: one.total for one in spec.offer.devices},
        "idle_s": spec.idle_ms / 1_000,
        "join_timeout_s": spec.join_ms / 1_000,
        "remove_down_s": None if spec.remove_down_ms is None else spec.remove_down_ms / 1_000,
        "running": sum(one.phase is PoolPhase.RUNNING for one in state.nodes),
        "down": down,
        "coming": sum(one.phase.is_coming for one in state.nodes),
        "waiting_tasks": verdict.demand.tasks,
        "needed_nodes": verdict.demand.nodes,
        "why": verdict.why or None,
        "problems": [text for text in problems if text],
        "nodes": [node_row(one, notes.get(one.name, ""), now_ms) for one in state.nodes],
    }


def node_row(one: PoolNode, note: str, now_ms: int) -> Row:
    """Return the row of a pool's node."""
    return {
        "name": one.name,
        "phase": one.phase.value,
        "since": instant(one.since_ms),
        "age": age(one.since_ms, now_ms),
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
