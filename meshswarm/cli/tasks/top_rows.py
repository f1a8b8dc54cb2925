"""Make rows for nodes, services and tasks from two measurements of each node. Pure.

Processor time is in percent of one processor, as in `docker stats`. For a node it is in percent of
all its processors.
"""

from collections.abc import Collection, Mapping

from attrs import frozen

from meshswarm.actions.vitals import requests_row
from meshswarm.answers import NodeStats
from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.cli.terminal.rows import running_text, service_row
from meshswarm.formats.wording import size
from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.service import Mode
from meshswarm.model.task import Task
from meshswarm.model.vitals import Requests
from meshswarm.reports.tasks import busy_cores, task_cores
from meshswarm.reports.wording import node_name
from meshswarm.store.view import View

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
