"""Answer Prometheus from this manager's own state, so that this also works without a quorum.

Large answers are made in a thread, one at a time. A view is immutable, so that needs no lock.
"""

import asyncio
import gzip
import json
import re
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from functools import cache
from itertools import chain, islice

from attrs import frozen
from prometheus_client import CollectorRegistry, ProcessCollector, generate_latest
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.routing import Route

from meshswarm.actions.vitals import requests_now
from meshswarm.api.access import caller_of
from meshswarm.api.backend import LOCAL_ADMIN
from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.nodes import node_json
from meshswarm.api.docker.specs.shape import STACK_LABEL, network_id
from meshswarm.api.docker.task_rows import UPDATE_STATES
from meshswarm.api.exchange import backend_of
from meshswarm.api.metrics.table import OF_CLUSTER, OF_MANAGER, Facts, exposition
from meshswarm.errors import Invalid, NotFound, Unavailable
from meshswarm.ids import NodeId
from meshswarm.model.access import check_reader
from meshswarm.model.network import NetworkUse, Port, Protocol
from meshswarm.model.service import Service, ServiceSpec, TaskSpec
from meshswarm.model.task import Task, TaskState
from meshswarm.network.endpoints import endpoint_of
from meshswarm.network.traffic_report import virtual_addresses
from meshswarm.store.view import View

TEXT_FORMAT = "text/plain; version=0.0.4; charset=utf-8"

KEPT_MS = 10_000
"""How long the metrics of an unchanged state are used again. Some alerts end with time."""


TARGETS_AT_ONCE = 500
"""How many targets are written in one piece."""


class _Exporter:
    """The metrics of one manager."""

    def __init__(self) -> None:
        self.turn = asyncio.Lock()
        self._process = CollectorRegistry()
        ProcessCollector(registry=self._process)
        self._kept: tuple[int, int, bytes] = (-1, 0, b"")

    def text(self, facts: Facts, *, compressed: bool) -> bytes:
        """Return all metrics."""
        index, at_ms, of_cluster = self._kept
        if index != facts.view.index or facts.now_ms - at_ms >= KEPT_MS:
            of_cluster = exposition(chain(*OF_CLUSTER.values()), facts)
            self._kept = facts.view.index, facts.now_ms, of_cluster
        own = exposition(chain(*OF_MANAGER.values()), facts)
        text = own + of_cluster + generate_latest(self._process)
        return gzip.compress(text, compresslevel=1) if compressed else text


def _exporter_of(request: Request) -> _Exporter:
    state = request.app.state
    if not hasattr(state, "exporter"):
        state.exporter = _Exporter()
    exporter: _Exporter = state.exporter
    return exporter


async def metrics(request: Request) -> Response:
    """Answer with the metrics in Prometheus' text format."""
    check_reader(caller_of(request).access, None, "the metrics of all stacks")
    backend, exporter = backend_of(request), _exporter_of(request)
    offers = request.headers.get("accept-encoding", "").replace(" ", "").split(",")
    compressed = "gzip" in offers
    async with exporter.turn:
        manager, cluster = backend.manager, backend.settings.cluster.name
        facts = Facts(cluster, manager.status(), backend.view, manager.proposals.log_time_ms())
        facts.requests = await requests_now(backend.client_of(LOCAL_ADMIN), facts.view)
        text = await asyncio.to_thread(exporter.text, facts, compressed=compressed)
    headers = {"Content-Type": TEXT_FORMAT, "Vary": "Accept-Encoding"}
    return Response(text, headers=headers | ({"Content-Encoding": "gzip"} if compressed else {}))


async def discovery(request: Request) -> Response:
    """Answer with the targets of a role, as Prometheus' `http_sd_config` reads them."""
    check_reader(caller_of(request).access, None, "the metrics of all stacks")
    role, view = request.path_params["role"], backend_of(request).view
    if role not in ROLES:
        raise NotFound(f"there is no role {role!r:.40}", hint=f"use one of {', '.join(ROLES)}")
    if not view.index:  # after an error Prometheus keeps its targets, after an empty list not
        raise Unavailable("this manager has no state of the cluster yet")
    pieces = _pieces(ROLES[role](view, _query_of(request)), _exporter_of(request).turn)
    return StreamingResponse(pieces, media_type="application/json")


def _query_of(request: Request) -> Query:
    given = request.query_params
    if unknown := sorted(set(given) - {"port", "label"}):
        raise Invalid(f"there is no parameter {unknown[0]!r:.40}", hint="use port and label")
    port = given.get("port", "80")
    if not (port.isascii() and port.isdecimal() and len(port) <= 5 and 0 < int(port) < 65_536):
        raise Invalid(f"{port!r:.40} is not a port", hint="give a number from 1 to 65535")
    leader = backend_of(request).manager.driver.core.leader
    return Query(port=int(port), labels=tuple(given.getlist("label")), leader=leader)


async def _pieces(targets: Iterator[Target], turn: asyncio.Lock) -> AsyncIterator[str]:
    def some() -> str:
        return ",\n".join(
            json.dumps(group_of(target)) for target in islice(targets, TARGETS_AT_ONCE)
        )

    before = "[\n"
    while True:
        async with turn:
            piece = await asyncio.to_thread(some)
        if not piece:
            break
        yield before + piece
        before = ",\n"
    yield "[]\n" if before == "[\n" else "\n]\n"


ROUTES = (Route("/metrics", metrics), Route("/discovery/{role}", discovery))


# --- targets for Prometheus' HTTP service discovery (pure) ----------------------------------------
# Roles, addresses and labels are those of Prometheus' `dockerswarm_sd_config`, so that its rules
# for relabelling keep working.

Labels = dict[str, str]
Target = tuple[str, int, Labels]
"""A host, a port, and labels without `PREFIX`."""

PREFIX = "__meta_dockerswarm_"
NO_ADDRESS = "0.0.0.0"

_NOT_IN_NAMES = re.compile("[^a-zA-Z0-9_]")


@frozen(kw_only=True)
class Query:
    """The kind of targets that Prometheus asks for."""

    port: int = 80
    """The port of targets that publish none."""
    labels: tuple[str, ...] = ()
    """`KEY` or `KEY=VALUE`. The service, or for nodes the node, must have all of them."""
    leader: NodeId | None = None

    def admits(self, labels: Mapping[str, str]) -> bool:
        """Return whether an object with these labels is asked for."""
        wanted = (label.partition("=") for label in self.labels)
        return all(key in labels and (not sign or labels[key] == it) for key, sign, it in wanted)


def group_of(target: Target) -> dict[str, object]:
    """Return the target as an element of the discovery document."""
    host, port, labels = target
    address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
    return {"targets": [address], "labels": {PREFIX + key: text for key, text in labels.items()}}


def node_targets(view: View, query: Query) -> Iterator[Target]:
    """Yield one target for each node with a known address."""
    for node in view.sorted_nodes():
        row = node_json(view, node, query.leader)
        labels = _of_node(row) | {"node_engine_version": node.description.engine_version}
        if manager := row.get("ManagerStatus"):
            labels["node_manager_address"] = manager["Addr"]
            labels["node_manager_leader"] = str(manager.get("Leader", False)).lower()
            labels["node_manager_reachability"] = manager["Reachability"]
        if labels["node_address"] != NO_ADDRESS and query.admits(node.labels):
            yield labels["node_address"], query.port, labels


def service_targets(view: View, query: Query) -> Iterator[Target]:
    """Yield a target for each virtual address of a service and each of its published TCP ports."""
    for service in _services(view, query):
        spec, rollout = service.spec.task, view.rollouts.get(service.id)
        labels = _of_service(service) | {
            "service_task_container_hostname": str(spec.options.get("hostname", "")),
            "service_task_container_image": spec.image or "",
        }
        if rollout is not None:
            labels["service_updating_status"] = UPDATE_STATES[rollout.phase][0]
        addresses = virtual_addresses(view, service)
        for host, port, more in _in_networks(spec, addresses, query, "service_endpoint"):
            yield host, port, labels | more


def task_targets(view: View, query: Query) -> Iterator[Target]:
    """Yield a target for each port of a task on its node, and for each of its addresses.

    Unlike Swarm, this leaves out ended tasks, whose addresses other tasks may have by now.
    """
    of_node = cache(lambda node_id: _of_node(node_json(view, view.nodes[node_id], None)))
    for service in _services(view, query):
        common = _of_service(service)
        for task in view.tasks_of(service.id):
            has_node = task.node_id in view.nodes and not task.status.state.is_terminal
            endpoint = endpoint_of(view, task) if has_node else None
            if endpoint is None:
                continue
            spec = view.spec_of(task).task
            labels = common | of_node(task.node_id) | _of_task(task, spec)
            for inside, number in sorted(endpoint.host_ports.items()):
                if inside.endswith("/tcp") and labels["node_address"] != NO_ADDRESS:
                    mode = {"task_port_publish_mode": "host"}
                    yield labels["node_address"], number, labels | mode
            for host, port, more in _in_networks(spec, task.addresses, query, "task"):
                yield host, port, labels | more


ROLES: Mapping[str, Callable[[View, Query], Iterator[Target]]] = {
    "nodes": node_targets,
    "services": service_targets,
    "tasks": task_targets,
}


def _services(view: View, query: Query) -> Iterator[Service]:
    return (
        service for service in view.sorted_services() if query.admits(_service_labels(service.spec))
    )


def _in_networks(
    spec: TaskSpec, addresses: Mapping[str, str], query: Query, owner: str
) -> Iterator[Target]:
    """Yield each address with each published TCP port, or else with the port of the query."""
    key = f"{owner}_port_publish_mode"
    ports = [(port.published, {key: _mode(port)}) for port in spec.ports if _is_scraped(port)]
    for use in spec.networks:
        if use.name in addresses:
            for port, mode in ports or [(query.port, {})]:
                yield addresses[use.name], port, _of_network(use) | mode


def _is_scraped(port: Port) -> bool:
    return port.protocol is Protocol.TCP and port.published > 0


def _mode(port: Port) -> str:
    return "ingress" if port.is_ingress else "host"


def _of_task(task: Task, spec: TaskSpec) -> Labels:
    state = task.status.state
    return {
        "task_id": task.id,
        "task_slot": str(task.slot),
        "task_state": state.label,
        "task_desired_state": task.desired.label,
        "task_container_id": task.status.runtime_id if state >= TaskState.READY else "",
        **_named("container_label_", _with_stack(spec.labels, task.stack)),
    }


def _of_service(service: Service) -> Labels:
    spec = service.spec
    return {
        "service_id": service.id,
        "service_name": spec.name,
        "service_mode": "" if spec.mode.is_job else spec.mode.value,
        **_named("service_label_", _service_labels(spec)),
    }


def _of_node(row: Json) -> Labels:
    """Return the labels for a node as Docker's API describes it."""
    spec, facts = row["Spec"], row["Description"]
    return {
        "node_id": row["ID"],
        "node_hostname": facts["Hostname"],
        "node_address": row["Status"]["Addr"],
        "node_role": spec["Role"],
        "node_availability": spec["Availability"],
        "node_status": row["Status"]["State"],
        "node_platform_architecture": facts["Platform"]["Architecture"],
        "node_platform_os": facts["Platform"]["OS"],
        **_named("node_label_", spec["Labels"]),
    }


def _of_network(use: NetworkUse) -> Labels:
    return {
        "network_id": network_id(use.name),
        "network_name": use.name,
        "network_scope": "swarm",
        "network_internal": str(use.internal).lower(),
        "network_ingress": "false",
        **_named("network_label_", use.labels),
    }


def _service_labels(spec: ServiceSpec) -> Mapping[str, str]:
    return _with_stack(spec.labels, spec.stack)


def _with_stack(labels: Mapping[str, str], stack: str | None) -> Mapping[str, str]:
    return labels if stack is None else {**labels, STACK_LABEL: stack}


def _named(prefix: str, labels: Mapping[str, str]) -> Labels:
    return {prefix + _NOT_IN_NAMES.sub("_", key): text for key, text in labels.items()}
