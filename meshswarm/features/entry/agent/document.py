"""Make the files of Traefik's document from the routes. Pure.

One unknown option makes Traefik refuse the whole document, and its error names only the file. So
each service has a file of its own, whose name says which labels are in it.
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import chain

from attrs import Factory, frozen

from meshswarm.entry.labels import Balancer, Router, Tree
from meshswarm.entry.routing import TO_HTTPS, Routed, Source, full_name, route
from meshswarm.features.entry.agent import second_pass
from meshswarm.features.entry.decide.traefik import AGENT_HOST, PING, PORTS, file_text, own_router
from meshswarm.ids import ServiceId
from meshswarm.model.entry import ENTRY
from meshswarm.network.endpoints import Standing, TaskEndpoint, chosen
from meshswarm.network.routes import Routes

CHALLENGES = "/.well-known/acme-challenge/"
TOKEN_HEADER = "X-Meshswarm-Token"

_RETRY = {"retry": {"attempts": "4", "initialinterval": "10ms"}}
"""Traefik repeats only requests that no task has received."""

_TRIED_TASKS = 8
"""The most tasks of a service that the agent connects to, to see whether one listens."""


@frozen(kw_only=True)
class Document:
    """Traefik's files by name, and what is missing in them."""

    files: Mapping[str, bytes]
    problems: Mapping[ServiceId, tuple[str, ...]]
    ready: Mapping[str, bool] = Factory(dict)
    """For the full name of each balancer, whether its requests go straight to tasks."""
    places: Mapping[str, Sequence[str]] = Factory(dict)
    """For each of these balancers, the addresses and ports of its first few tasks."""


def sources_in(routes: Routes) -> list[Source]:
    """Return the services that the entry serves, the oldest first."""
    services = sorted(
        routes.services.values(),
        key=lambda service_route: (service_route.created_at_ms, service_route.name),
    )
    return [
        Source(id=route.id, name=route.name, stack=route.stack, labelled=route.http)
        for route in services
        if route.http is not None
    ]


def unserved_in(routes: Routes) -> tuple[ServiceId, ...]:
    """Return the entry's services for which the routes have no lasting task."""
    lasting = (Standing.SERVING, Standing.SILENT, Standing.STARTING)
    served = {
        endpoint.service_id for endpoint in routes.tasks.values() if endpoint.standing in lasting
    }
    return tuple(source.id for source in sources_in(routes) if source.id not in served)


def file_name(source: Source) -> str:
    """Return the name of the service's file. It stays when only endpoints change."""
    return f"{source.id}-{source.labelled.digest}.yml"


def document_of(
    sources: Sequence[Source],
    routes: Routes,
    entry: TaskEndpoint,
    challenges_url: str,
    holds_url: str = "",
) -> Document:
    """Return the document for the task `entry`, without certificates. The URLs lead to its agent,
    or are empty."""
    tasks: dict[ServiceId, list[TaskEndpoint]] = {source.id: [] for source in sources}
    for task in routes.tasks.values():
        if task.service_id in tasks and not task.is_closed and _may_reach(task, entry, routes):
            tasks[task.service_id].append(task)
    files, problems = {"entry.yml": _own_file(entry, challenges_url)}, {}
    parts = route(sources)
    ready = _readiness(parts, routes, tasks) if holds_url else {}
    reached: dict[str, list[str]] = {}
    for part in parts:
        own, said, services = tasks[part.source.id], list(part.problems), Tree()
        for name, balancer in part.balancers.items():
            targets = chosen(task for task in own if balancer.port not in task.closed_ports)
            places = [_place(endpoint, balancer.port, entry, routes) for endpoint in targets]
            if None in places and not balancer.url:
                said.append(
                    f"the entry cannot reach port {balancer.port} of its tasks: they are not in a "
                    f"network across hosts with the entry, so add {balancer.port} to `ports`"
                )
            services |= _services(name, balancer, zip(targets, places, strict=True))
            if name in ready:
                reached[name] = list(filter(None, places[:_TRIED_TASKS]))
        is_patient = bool(holds_url) and routes.services[part.source.id].goes_to_zero
        routers = _routers(part, ready, is_patient=is_patient)
        groups = {"routers": routers, "middlewares": dict(part.middlewares), "services": services}
        for name in part.balancers.keys() & ready.keys():
            url = "" if ready[name] else second_pass.hold_url(holds_url, entry.task_id, name)
            more = second_pass.second_pass(name, part.balancers[name], entry, url)
            groups = {kind: group | more[kind] for kind, group in groups.items()}
        if filled := {name: group for name, group in groups.items() if group}:
            files[file_name(part.source)] = file_text({"http": filled})
        if said:
            problems[part.source.id] = tuple(said)
    return Document(files=files, problems=problems, ready=ready, places=reached)


def _readiness(
    parts: Sequence[Routed], routes: Routes, tasks: Mapping[ServiceId, Sequence[TaskEndpoint]]
) -> dict[str, bool]:
    """Return `Document.ready`. A balancer does not wait for the other ports of a starting task."""
    needy = {key for route in routes.services.values() for key in route.holds if key != route.id}
    ready = {}
    for part in parts:
        service, own = routes.services[part.source.id], tasks[part.source.id]
        is_asleep = service.goes_to_zero and not second_pass.is_ready(own)
        lacks_task = is_asleep or service.id in service.holds
        starting = [
            task for task in own if task.standing is Standing.STARTING and task.closed_ports
        ]
        for name, balancer in part.balancers.items():
            if not balancer.url:
                is_open = any(balancer.port not in task.closed_ports for task in starting)
                ready[name] = service.id not in needy and (is_open or not lacks_task)
    return ready


def certificates_file(pairs: Iterable[tuple[str, str]]) -> bytes:
    """Return the file with these chains and keys."""
    listed = [{"certfile": chain, "keyfile": key} for chain, key in pairs]
    return file_text({"tls": {"certificates": listed}} if listed else {})


def version_file(token: str) -> bytes:
    """Return the file that opens Traefik's API to requests with this token. So an answer proves
    that the document with this file is in force."""
    rule = f"Host(`{AGENT_HOST}`) && Header(`{TOKEN_HEADER}`, `{token}`)"
    return file_text({"http": {"routers": {"version": own_router(rule, "api@internal", 2)}}})


def metrics_file(token: str) -> bytes:
    """Return the file that opens Traefik's metrics to requests with this token."""
    rule = f"Host(`{AGENT_HOST}`) && Header(`{TOKEN_HEADER}`, `{token}`)"
    router = own_router(rule, "prometheus@internal", 2)
    return file_text({"http": {"routers": {"metrics": router}}})


def router_of(name: str) -> tuple[ServiceId, str]:
    """Return the service and the name in its labels for the name of a router in Traefik's API."""
    written, _, service_id = name.partition("@")[0].partition("-")[2].rpartition("-")
    return ServiceId(service_id), written


def _routers(part: Routed, ready: Mapping[str, bool], *, is_patient: bool) -> Tree:
    """Return the routers. `ready` is `Document.ready`."""
    retry, routers = second_pass.PATIENT if is_patient else "retry", Tree()
    for router in part.routers:
        for scheme in router.schemes:
            name, options = (
                f"{scheme}-{full_name(router.name, part.source.id)}",
                _router(router, scheme),
            )
            if ready.get(router.balancer, True):
                routers[name] = options | {"middlewares": [*router.middlewares, retry]}
            else:
                routers |= second_pass.by_size(name, options)
    return routers


def _router(router: Router, scheme: str) -> Tree:
    return {
        "entrypoints": scheme,
        "rule": router.rule.text,
        "priority": str(router.priority),
        "middlewares": router.middlewares,
        "service": router.balancer,
        **({"tls": "true"} if scheme == "https" else {}),
        **({"observability": router.observability} if router.observability else {}),
    }


def _may_reach(task: TaskEndpoint, entry: TaskEndpoint, routes: Routes) -> bool:
    """Return False if requests, which the entry has decrypted, would cross a public network."""
    here, there = routes.nodes.get(entry.node_id), routes.nodes.get(task.node_id)
    return not (here and there and here.wire.refuses(there.wire))


def _place(task: TaskEndpoint, port: int, entry: TaskEndpoint, routes: Routes) -> str | None:
    """Return the address and port at which the entry reaches this port of the task, if any."""
    if ENTRY in task.addresses and ENTRY in entry.addresses:
        return f"{task.addresses[ENTRY]}:{port}"
    node, host_port = routes.nodes.get(task.node_id), task.host_ports.get(f"{port}/tcp")
    if not host_port:
        inside = (
            other for other in task.ports if other.inside == f"{port}/tcp" and not other.host_ip
        )
        host_port = next((other.published for other in inside), 0)
    return f"{node.wire.address}:{host_port}" if node and node.wire.address and host_port else None


def _services(
    name: str, balancer: Balancer, tasks: Iterable[tuple[TaskEndpoint, str | None]]
) -> Tree:
    """Return a balancer's services. Traefik has no counters for single tasks, so during a rollout
    each revision gets a service. A sticky balancer stays whole, or its sessions would end."""
    places: dict[int, list[str]] = {}
    for task, place in tasks:
        if place:
            places.setdefault(task.revision, []).append(place)
    if len(places) < 2 or balancer.url or "sticky" in balancer.options:
        return {name: _service(balancer, chain(*places.values()))}
    parts = {f"{revision}+{name}": some for revision, some in sorted(places.items())}
    weighted: Tree = {"services": [{"name": k, "weight": str(len(x))} for k, x in parts.items()]}
    if "healthcheck" in balancer.options:
        weighted["healthcheck"] = {}
    return {name: {"weighted": weighted}} | {k: _service(balancer, x) for k, x in parts.items()}


def _service(balancer: Balancer, places: Iterable[str]) -> Tree:
    urls = [balancer.url] if balancer.url else [f"{balancer.scheme}://{place}" for place in places]
    servers = {"servers": [{"url": url, **balancer.server_options} for url in urls]} if urls else {}
    return {"loadbalancer": {"passhostheader": "true", **balancer.options, **servers}}


def _own_file(entry: TaskEndpoint, challenges_url: str) -> bytes:
    port = next((port.published for port in entry.ports if port.target == PORTS["https"]), 443)
    to_https = {"redirectscheme": {"scheme": "https", "port": str(port), "permanent": "true"}}
    http: Tree = {
        "routers": {"ping": own_router(f"Path(`{PING}`)", "ping@internal")},
        "middlewares": {
            "retry": _RETRY,
            second_pass.PATIENT: second_pass.PATIENT_RETRY,
            TO_HTTPS: to_https,
        },
    }
    if challenges_url:
        http["routers"]["acme"] = own_router(f"PathPrefix(`{CHALLENGES}`)", "acme")
        http["services"] = {"acme": {"loadbalancer": {"servers": [{"url": challenges_url}]}}}
    return file_text({"http": http})
