"""`meshswarm top`: show the resources that nodes, services and tasks use."""

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from enum import Enum
from typing import Annotated

import typer
from attrs import evolve, frozen
from rich.console import Group, RenderableType
from rich.live import Live
from rich.text import Text

from meshswarm.actions.services import names
from meshswarm.actions.stacks.folder import find_folder
from meshswarm.actions.vitals import requests_now, requests_row
from meshswarm.answers import NodeStats
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.project.choice import services_in
from meshswarm.cli.terminal.console import PlainConsole
from meshswarm.cli.terminal.local_terminal import key_pressed
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Options, Output, Seconds, options_of, seconds_of
from meshswarm.cli.terminal.output import (
    Column,
    Drawn,
    Listing,
    Row,
    is_terminal,
    show,
    show_document,
)
from meshswarm.cli.terminal.rows import running_text, service_row
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError
from meshswarm.formats.wording import count, size
from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.node import NodeState
from meshswarm.model.service import Mode
from meshswarm.model.task import Task
from meshswarm.model.vitals import Requests
from meshswarm.reports.tasks import busy_cores, task_cores
from meshswarm.reports.wording import node_name
from meshswarm.store.view import Table, View

NODES_TOGETHER = 32
"""The number of nodes that are asked at the same time."""

ANSWER_S = 3.0
"""The time that a node has to answer. Other nodes are shown without measurements."""

SNAPSHOT_S = 1.0
"""The time between the two measurements of a node for a table that is printed once."""

TRIES = 5
"""The largest number of attempts to get these two measurements of a node.

A busy node may miss some.
"""

MUTE_TRIES = 3
"""A node that has not answered after this number of measurements is not asked again."""

ROWS_SPARE = 12
"""The number of terminal lines for headings and blank lines."""


class Sort(Enum):
    """The order of services and tasks."""

    CPU = "cpu"
    MEMORY = "memory"
    NAME = "name"


LEAST_INTERVAL_S = 0.5
"""The shortest time between two measurements."""


def top(
    ctx: typer.Context,
    interval: Annotated[
        float,
        typer.Option(
            "--interval",
            "-n",
            parser=seconds_of,
            metavar="DURATION",
            help="The time between two measurements, at least 0.5s. A number means seconds.",
        ),
    ] = Seconds(2),
    sort: Annotated[Sort, typer.Option(help="Sort services and tasks by this value.")] = Sort.CPU,
    once: Annotated[
        bool, typer.Option("--once", "--no-stream", help="Measure once and exit, as in a pipe.")
    ] = False,
    output: Output = None,
    services: Annotated[
        list[str] | None,
        typer.Argument(
            help="The names of the services.",
            metavar="[SERVICE]...",
            show_default="all services; for `stats` in a project's folder, those of the project",
        ),
    ] = None,
) -> None:
    """Show the processor and memory use of tasks; `q` quits.

    100% is one processor, and for a node all its processors. In a pipe the command measures once
    and exits.

    Example: `meshswarm top --sort memory`, `meshswarm top web`
    """
    if interval < LEAST_INTERVAL_S:
        raise typer.BadParameter("it must be at least 0.5s", param_hint="--interval")
    options = options_of(ctx, output)
    only = None
    if services or (ctx.info_name == "stats" and find_folder() is not None):
        only = services_in(ask(options, lambda client: client.read(*names.TABLES)), services)
    is_live = not once and is_terminal(options) and options.format in (Format.TABLE, Format.WIDE)
    try:
        ask(
            options,
            lambda client: (
                _live(client, interval, sort.value, only)
                if is_live
                else _print_once(client, options, sort.value, only)
            ),
        )
    except KeyboardInterrupt:
        if not is_live:
            raise


async def _print_once(
    client: Client, options: Options, sort: str, only: Collection[str] | None
) -> None:
    view = await _read(client)
    before, after = await measured_twice(client, view)
    for node in view.sorted_nodes():
        if node.id not in after:
            say(f"warning: {node.name} is {node.state.value} and was not measured")
        elif after[node.id] is before[node.id]:
            say(f"warning: {node.name} answered only once, so its processor time is not known")
    looked = usage(view, before, after, sort, only, await requests_now(client, view))
    match options.format:
        case Format.JSON | Format.YAML:
            show_document(options, looked.document())
        case Format.NAME:
            show(options, looked.tasks)
        case Format.TABLE | Format.WIDE:
            for number, listing in enumerate((looked.nodes, looked.services, looked.tasks)):
                if number:
                    print()
                show(options, listing)


async def _live(client: Client, interval_s: float, sort: str, only: Collection[str] | None) -> None:

    console = PlainConsole()
    before: dict[NodeId, NodeStats] = {}
    with (
        Live(console=console, screen=True, auto_refresh=False) as live,
        key_pressed(b"q") as ends,
    ):
        while not ends.is_set():
            view = await _read(client)
            after = await measured(client, view)
            looked = usage(view, before, after, sort, only, await requests_now(client, view))
            live.update(drawn(looked, console.height, interval_s), refresh=True)
            with suppress(TimeoutError):
                async with asyncio.timeout(interval_s if before else SNAPSHOT_S):
                    await ends.wait()
            before |= after  # a node that misses a measurement is compared with its previous one


async def _read(client: Client) -> View:
    return await client.read(Table.NODES, Table.SERVICES, Table.TASKS, Table.RUNS)


async def measured_twice(
    client: Client, view: View
) -> tuple[dict[NodeId, NodeStats], dict[NodeId, NodeStats]]:
    """Return the first and last measurement of each node that answered.

    They are the same if a node answered only once.
    """
    first: dict[NodeId, NodeStats] = {}
    last: dict[NodeId, NodeStats] = {}
    for number in range(TRIES):
        if number:
            await asyncio.sleep(SNAPSHOT_S)
        found = await measured(client, view, without=last.keys())
        last |= {node_id: stats for node_id, stats in found.items() if node_id in first}
        first = found | first
        is_mute_known = number >= MUTE_TRIES - 1  # a node that hangs holds up each look
        if last.keys() >= (first.keys() if is_mute_known else _up(view)):
            break
    return first, first | last


def _up(view: View) -> set[NodeId]:
    return {node.id for node in view.nodes.values() if node.state is not NodeState.DOWN}


async def measured(
    client: Client, view: View, *, without: Collection[NodeId] = ()
) -> dict[NodeId, NodeStats]:
    """Return the measurements of the nodes that answer in time.

    Nodes that are down are not asked.
    """

    found: dict[NodeId, NodeStats] = {}
    places = asyncio.Semaphore(NODES_TOGETHER)

    async def measure(node_id: NodeId) -> None:
        async with places:
            try:
                async with asyncio.timeout(ANSWER_S):
                    found[node_id] = await client.stats(node_id)
            except MeshswarmError, TimeoutError:  # the node's row then has no measurements
                return

    async with asyncio.TaskGroup() as group:
        for node_id in _up(view).difference(without):
            group.create_task(measure(node_id), name=f"measure {node_id}")
    return found


def drawn(looked: Usage, height: int, interval_s: float) -> RenderableType:
    """Return the screen: nodes and services, and as many tasks as fit."""

    lines_left = max(3, height - ROWS_SPARE - len(looked.nodes.rows))
    services = evolve(looked.services, rows=looked.services.rows[: max(1, lines_left // 2)])
    lines_left = max(1, lines_left - len(services.rows))
    tasks = evolve(looked.tasks, rows=looked.tasks.rows[:lines_left])
    parts: list[RenderableType] = [
        Text(
            f"meshswarm top: {count(len(looked.nodes.rows), 'node')}, "
            f"{count(len(looked.services.rows), 'service')}, "
            f"{count(len(looked.tasks.rows), 'task')}; every {interval_s:g} s, q ends",
            style="bold",
        )
    ]
    for whole, listing in (
        (looked.nodes, looked.nodes),
        (looked.services, services),
        (looked.tasks, tasks),
    ):
        parts += [Text(""), Drawn(listing)]
        if len(listing.rows) < len(whole.rows):
            left = len(whole.rows) - len(listing.rows)
            parts.append(Text(f"and {left} more", style="dim"))
    return Group(*parts)


# --- rows, from two measurements of each node (pure) ----------------------------------------------
# Processor time is in percent of one processor, as in `docker stats`. For a node it is in percent
# of all its processors.

Measures = Mapping[NodeId, NodeStats]
"""The measurements of the nodes that answered."""


@frozen(kw_only=True)
class Usage:
    """The resource use of the cluster at one time."""

    nodes: Listing
    services: Listing
    tasks: Listing

    def document(self) -> dict[str, object]:
        """Return everything for programs. The keys of rows are never renamed or removed."""
        return {
            "nodes": [dict(row) for row in self.nodes.rows],
            "services": [dict(row) for row in self.services.rows],
            "tasks": [dict(row) for row in self.tasks.rows],
        }


def usage(
    view: View,
    before: Measures,
    after: Measures,
    sort: str = "cpu",
    only: Collection[str] | None = None,
    requests: Mapping[ServiceId, Requests] | None = None,
) -> Usage:
    """Return the rows in the order of `sort`. Processor time needs two measurements of a node."""
    live = [task for task in view.tasks.values() if task.is_live]
    live = [task for task in live if only is None or task.service_name in only]
    tasks = sorted(
        (_task_row(view, task, before, after) for task in live),
        key=lambda row: str(row["name"]),
    )
    services: list[Row] = [
        {**_service_row(view, name, tasks), **requests_row((requests or {}).get(key))}
        for name, key in sorted(view.service_ids.items())
        if only is None or name in only
    ]
    nodes = [
        _node_row(view, node.id, before.get(node.id), after.get(node.id))
        for node in view.sorted_nodes()
    ]
    columns = (*_service_columns(view), *(REQUEST_COLUMNS if requests else ()))
    return Usage(
        nodes=Listing(columns=NODE_COLUMNS, rows=nodes),
        services=Listing(columns=columns, rows=_sorted(services, sort)),
        tasks=Listing(columns=TASK_COLUMNS, rows=_sorted(tasks, sort), id_key="id"),
    )


def _percent(row: Row) -> str:
    value = row["cpu_percent"]
    return f"{value:.1f}%" if isinstance(value, float) else "-"


def _memory(row: Row) -> str:
    value = row["memory_bytes"]
    return size(value) if isinstance(value, int) else "-"


def _of_total(row: Row) -> str:
    total = row["memory_total_bytes"]
    return f"{_memory(row)} / {size(total)}" if isinstance(total, int) else "-"


NODE_COLUMNS = (
    Column("NODE", "name", is_kept=True),
    Column("STATE", "state", is_kept=True),
    Column("CPU", _percent, is_kept=True),
    Column("CPUS", "cpus"),
    Column("MEMORY", _of_total, is_kept=True),
    Column("TASKS", "tasks"),
)
REQUEST_COLUMNS = (
    Column("REQUESTS/S", "requests_per_s"),
    Column("ERRORS %", "error_percent", is_kept=True),
    Column("P95 MS", "latency_p95_ms"),
)
TASK_COLUMNS = (
    Column("TASK", "name", is_kept=True),
    Column("NODE", "node", is_kept=True),
    Column("STATE", "state"),
    Column("CPU", _percent, is_kept=True),
    Column("MEMORY", _memory, is_kept=True),
    Column("PIDS", "pids"),
    Column("ID", "id"),
)


def _service_columns(view: View) -> tuple[Column, ...]:
    """Return the columns of services. Tasks are counted as in `service ls`."""

    def running(row: Row) -> str:
        return running_text(service_row(view, view.find_service(str(row["name"]))))

    return (
        Column("SERVICE", "name", is_kept=True),
        Column("RUNNING", running),
        Column("CPU", _percent, is_kept=True),
        Column("MEMORY", _memory, is_kept=True),
    )


def _sorted(rows: list[Row], sort: str) -> list[Row]:
    """Sort by a number, the largest first and unknown ones last, or by name."""
    if sort == "name":
        return sorted(rows, key=lambda row: str(row["name"]))
    key = "cpu_percent" if sort == "cpu" else "memory_bytes"

    def rank(row: Row) -> float:
        value = row[key]
        return -float(value) if isinstance(value, int | float) else 1.0

    return sorted(rows, key=rank)


def _node_row(
    view: View, node_id: NodeId, before: NodeStats | None, after: NodeStats | None
) -> Row:
    node = view.nodes[node_id]
    cores = busy_cores(before, after)
    busy = None if cores is None or after is None else 100.0 * cores / after.cpus
    return {
        "name": node.name,
        "id": node.id,
        "state": node.state.value,
        "cpu_percent": None if busy is None else _rounded(busy),
        "cpus": after.cpus if after else None,
        "memory_bytes": after.memory_used_bytes if after else None,
        "memory_total_bytes": after.memory_bytes if after else None,
        "tasks": sum(task.is_live for task in view.tasks_on(node_id)),
    }


def _task_row(view: View, task: Task, before: Measures, after: Measures) -> Row:
    node_id = task.node_id
    first = before.get(node_id) if node_id else None
    last = after.get(node_id) if node_id else None
    used = last.tasks.get(task.id) if last else None
    cores = task_cores(first, last, task.id)
    node = node_name(view, node_id)
    return {
        "name": f"{task.service_name}.{task.slot or node or '-'}",
        "id": task.id,
        "service": task.service_name,
        "node": node,
        "state": task.status.state.label,
        "cpu_percent": None if cores is None else _rounded(100.0 * cores),
        "memory_bytes": used.memory_bytes if used else None,
        "pids": used.pids if used else None,
    }


def _service_row(view: View, name: str, tasks: list[Row]) -> Row:
    service = view.services[view.service_ids[name]]
    mine = [row for row in tasks if row["service"] == name]
    replicated = service.spec.mode is Mode.REPLICATED
    return {
        "name": name,
        "running": sum(row["state"] == "running" for row in mine),
        "desired": service.spec.replicas if replicated else len(mine),
        "cpu_percent": _sum([row["cpu_percent"] for row in mine]),
        "memory_bytes": _sum([row["memory_bytes"] for row in mine]),
    }


def _sum(values: list[object]) -> int | float | None:
    known = [value for value in values if isinstance(value, int | float)]
    return round(sum(known), 1) if known else None


def _rounded(percent: float) -> float:
    """Return the percentage with one decimal. A restarted counter gives 0."""
    return round(max(0.0, percent), 1)
