"""Say which tasks of a service get traffic, which do not, and why.

The view needs the tables of nodes, services, revisions, tasks and networks.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

from attrs import evolve, frozen

from meshswarm.formats.wording import first_few
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.network import MAX_ADDRESSED_SERVICES, EndpointMode
from meshswarm.model.service import Service
from meshswarm.model.task import Health, Reason, Task
from meshswarm.network.endpoints import Standing, TaskEndpoint, carries_traffic, chosen, endpoint_of
from meshswarm.store.lookups.ports import open_ports, private_ports
from meshswarm.store.view import View

MAX_NAMED = 5
"""The number of tasks or ports that a sentence names. The others are counted."""

_REASONS = {
    Standing.SERVING: "",
    Standing.SILENT: "the node does not answer",
    Standing.STARTING: "the health check has not passed yet",
    Standing.LEAVING: "the task is about to stop",
    Standing.UNHEALTHY: "the health check fails",
    Standing.WAITING: "the task does not run yet",
    Standing.ENDED: "the task has ended",
    Standing.LOST: "the task was lost with its node",
}


@frozen(kw_only=True)
class EndpointReport:
    """Whether a task gets new connections, and why. The attributes are keys of `-o json`."""

    name: str
    task_id: TaskId
    service: str
    node: str
    addresses: Mapping[str, str]
    standing: Standing
    gets_traffic: bool
    message: str
    """The reason; empty for a healthy task that gets traffic."""


def endpoint_reports(view: View, service_id: ServiceId) -> list[EndpointReport]:
    """Return a report on each task that the service's address or ingress ports can lead to."""
    return _reports(view, view.tasks_of(service_id))


def _reports(view: View, tasks: Iterable[Task]) -> list[EndpointReport]:
    endpoints = [one for task in tasks if (one := _balanced(view, task))]
    served = {endpoint.task_id for endpoint in chosen(endpoints)}
    return [
        _report(view, endpoint, gets_traffic=endpoint.task_id in served) for endpoint in endpoints
    ]


def _balanced(view: View, task: Task) -> TaskEndpoint | None:
    """Return the task as an endpoint, unless it has only host ports, which are always open."""
    one = endpoint_of(view, task)
    return one if one and (one.addresses or any(port.is_ingress for port in one.ports)) else None


def _report(view: View, endpoint: TaskEndpoint, *, gets_traffic: bool) -> EndpointReport:
    task, node = view.tasks[endpoint.task_id], view.nodes.get(endpoint.node_id)
    where = endpoint.node_id if node is None else node.name
    reason = _REASONS[endpoint.standing]
    if endpoint.standing is Standing.UNHEALTHY and task.status.health is Health.NOT_READY:
        is_fenced = task.status.reason is Reason.FENCED
        reason = "its node is stopping it" if is_fenced else "the readiness probe fails"
    if endpoint.standing is Standing.STARTING and endpoint.is_closed:
        reason = "the port of its route is closed"
    if endpoint.standing is Standing.SILENT and _works(view, endpoint.node_id):
        reason = "the engine does not answer"
    if endpoint.is_shutting_down and endpoint.standing in (Standing.SERVING, Standing.SILENT):
        reason = "the host shuts down"
    return EndpointReport(
        name=f"{task.service_name}.{task.slot or where}",
        task_id=task.id,
        service=task.service_name,
        node=where,
        addresses=dict(endpoint.addresses),
        standing=endpoint.standing,
        gets_traffic=gets_traffic,
        message=f"{reason}, but no task is fitter" if reason and gets_traffic else reason,
    )


def virtual_addresses(view: View, service: Service) -> dict[str, str]:
    """Return the address that the service's name leads to in each network; none with `dnsrr`."""
    if service.spec.endpoint_mode is EndpointMode.DNSRR:
        return {}
    rows = (view.networks.get(use.name) for use in service.spec.task.networks)
    return {row.name: address for row in rows if row and (address := row.services.get(service.id))}


# --- sentences ------------------------------------------------------------------------------------


def traffic_sentences(view: View, service: Service) -> Iterator[str]:
    """Yield where the service is reached, which tasks get that traffic, and why others do not."""
    ways, reports = list(_ways(view, service)), _current_reports(view, service.id)
    if not reports and (not ways or service.spec.mode.is_job):
        return
    if ways:
        yield f"{service.spec.name} is reached {'; '.join(ways)}"
    if not any(endpoint_report.gets_traffic for endpoint_report in reports):
        yield "no task gets traffic, so new connections fail"
    alike: dict[tuple[bool, str], list[str]] = {}
    for report in sorted(reports, key=lambda endpoint_report: not endpoint_report.gets_traffic):
        alike.setdefault((report.gets_traffic, report.message), []).append(
            f"{report.name} on {report.node}"
        )
    for (gets_traffic, message), names in alike.items():
        what = "traffic" if gets_traffic else "no traffic"
        named = first_few(list(dict.fromkeys(names)), MAX_NAMED)  # a slot can have two tasks
        yield f"{what} goes to {named}" + (f": {message}" if message else "")


def _current_reports(view: View, service_id: ServiceId) -> list[EndpointReport]:
    """Return the reports without those on lost tasks whose place another task has taken."""
    reports = endpoint_reports(view, service_id)
    present = {report.name for report in reports if report.standing is not Standing.LOST}
    by_age = sorted(view.tasks_of(service_id), key=lambda task: (task.created_at_ms, task.is_live))
    newest = set({task.slot or task.node_id: task.id for task in by_age}.values())
    return [
        report
        for report in reports
        if report.standing is not Standing.LOST
        or (report.task_id in newest and report.name not in present)
    ]


def _ways(view: View, service: Service) -> Iterator[str]:
    spec, virtual = service.spec, virtual_addresses(view, service)
    private = private_ports(spec.task)
    public = [port for port in open_ports(spec.task) if port.is_ingress and port not in private]
    for ports, clients in ((public, ""), (private, ", from private networks only")):
        if names := [f"{port.published}/{port.protocol.value}" for port in ports]:
            yield f"on every node at {first_few(names, MAX_NAMED)}{clients}"
    for use in spec.task.networks:
        row = view.networks.get(use.name)
        if use.name in virtual:
            yield f"in {use.name} at {virtual[use.name]}"
        elif row is not None and service.id in row.services:
            wants_one = spec.endpoint_mode is EndpointMode.VIP and not spec.mode.is_job
            full = (
                f", since all {MAX_ADDRESSED_SERVICES} virtual ones are taken" if wants_one else ""
            )
            yield f"in {use.name} at the addresses of its tasks{full}"


# --- changes --------------------------------------------------------------------------------------


def traffic_changes(
    before: View, after: View, task_ids: Iterable[TaskId], node_ids: Iterable[NodeId]
) -> Iterator[EndpointReport]:
    """Yield a report on each task that begins or ceases to get traffic.

    The ids are those of the rows that differ between the views.
    """
    touched = set(task_ids)
    for node_id in node_ids:
        if _works(before, node_id) != _works(after, node_id) or _shuts_down(after, node_id):
            touched.update(after.tasks_by_node.get(node_id, ()))
    by_service: dict[ServiceId, set[TaskId]] = {}
    for task_id in touched:
        for view in (before, after):
            if (task := view.tasks.get(task_id)) and _balanced(view, task):
                by_service.setdefault(task.service_id, set()).add(task_id)
    for service_id in sorted(by_service):
        ids = _concerned(after, service_id, by_service[service_id])
        yield from sorted(_differences(before, after, ids), key=_order)


def _order(report: EndpointReport) -> tuple[bool, int, str, TaskId]:
    return not report.gets_traffic, len(report.name), report.name, report.task_id


def _works(view: View, node_id: NodeId) -> bool:
    return node_id in view.nodes and carries_traffic(view.nodes[node_id])


def _shuts_down(view: View, node_id: NodeId) -> bool:
    return node_id in view.nodes and view.nodes[node_id].is_shutting_down


def _concerned(view: View, service_id: ServiceId, touched: set[TaskId]) -> set[TaskId]:
    """Return the tasks to compare. While one task serves on, only the touched ones can change."""
    every = view.tasks_by_service.get(service_id, ())
    for task_id in every:
        one = None if task_id in touched else _balanced(view, view.tasks[task_id])
        if one is not None and one.standing is Standing.SERVING and not one.is_shutting_down:
            return {*touched, task_id}
    return {*touched, *every}


def _differences(before: View, after: View, ids: Collection[TaskId]) -> Iterator[EndpointReport]:
    old, new = (
        _reports(view, (view.tasks[task_id] for task_id in ids if task_id in view.tasks))
        for view in (before, after)
    )
    served = {
        endpoint_report.task_id: endpoint_report
        for endpoint_report in old
        if endpoint_report.gets_traffic
    }
    for report in new:
        if report.gets_traffic != (served.pop(report.task_id, None) is not None):
            yield report
    ended = Standing.ENDED
    for report in served.values():
        yield evolve(report, standing=ended, gets_traffic=False, message=_REASONS[ended])
