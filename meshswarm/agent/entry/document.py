"""Make the files of Traefik's document from the routes. Pure.

One unknown option makes Traefik refuse the whole document, and its error names only the file. So
each service has a file of its own, whose name says which labels are in it.
"""

from collections.abc import Iterable, Mapping, Sequence

from attrs import frozen

from meshswarm.entry.labels import Balancer, Tree
from meshswarm.entry.routing import TO_HTTPS, Routed, Source, full_name, route
from meshswarm.entry.traefik import AGENT_HOST, PING, PORTS, file_text, own_router
from meshswarm.ids import ServiceId
from meshswarm.model.entry import ENTRY
from meshswarm.network.endpoints import Endpoint, chosen
from meshswarm.network.routes import Routes

CHALLENGES = "/.well-known/acme-challenge/"
TOKEN_HEADER = "X-Meshswarm-Token"

_RETRY = {"retry": {"attempts": "4", "initialinterval": "10ms"}}
"""Traefik repeats only requests that no task has received."""


@frozen(kw_only=True)
class Document:
    """Traefik's files by name, and what is missing in them."""

    files: Mapping[str, bytes]
    problems: Mapping[ServiceId, tuple[str, ...]]


def sources_in(routes: Routes) -> list[Source]:
    """Return the services that the entry serves, the oldest first."""
    services = sorted(routes.services.values(), key=lambda one: (one.created_at_ms, one.name))
    return [
        Source(id=one.id, name=one.name, stack=one.stack, labelled=one.http)
        for one in services
        if one.http is not None
    ]


def file_name(source: Source) -> str:
    """Return the name of the service's file. It stays when only endpoints change."""
    return f"{source.id}-{source.labelled.digest}.yml"


def document_of(
    sources: Sequence[Source], routes: Routes, entry: Endpoint, challenges_url: str
) -> Document:
    """Return the document for the task `entry`, without certificates."""
    tasks: dict[ServiceId, list[Endpoint]] = {source.id: [] for source in sources}
    for task in routes.tasks.values():
        if task.service_id in tasks:
            tasks[task.service_id].append(task)
    files, problems = {"entry.yml": _own_file(entry, challenges_url)}, {}
    for part in route(sources):
        targets, said, services = chosen(tasks[part.source.id]), list(part.problems), {}
        for name, balancer in part.balancers.items():
            places = [_place(one, balancer.port, entry, routes) for one in targets]
            if None in places and not balancer.url:
                said.append(
                    f"the entry cannot reach port {balancer.port} of its tasks: they are not in a "
                    f"network across hosts with the entry, so add {balancer.port} to `ports`"
                )
            services[name] = _service(balancer, filter(None, places))
        groups = {"routers": _routers(part), "middlewares": part.middlewares, "services": services}
        if filled := {name: group for name, group in groups.items() if group}:
            files[file_name(part.source)] = file_text({"http": filled})
        if said:
            problems[part.source.id] = tuple(said)
    return Document(files=files, problems=problems)


def certificates_file(pairs: Iterable[tuple[str, str]]) -> bytes:
    """Return the file with these chains and keys."""
    listed = [{"certfile": chain, "keyfile": key} for chain, key in pairs]
    return file_text({"tls": {"certificates": listed}} if listed else {})


def version_file(token: str) -> bytes:
    """Return the file that opens Traefik's API to requests with this token. So an answer proves
    that the document with this file is in force."""
    rule = f"Host(`{AGENT_HOST}`) && Header(`{TOKEN_HEADER}`, `{token}`)"
    return file_text({"http": {"routers": {"version": own_router(rule, "api@internal", 2)}}})


def router_of(name: str) -> tuple[ServiceId, str]:
    """Return the service and the name in its labels for the name of a router in Traefik's API."""
    written, _, service_id = name.partition("@")[0].partition("-")[2].rpartition("-")
    return ServiceId(service_id), written


def _routers(part: Routed) -> Tree:
    return {
        f"{scheme}-{full_name(router.name, part.source.id)}": {
            "entrypoints": scheme,
            "rule": router.rule.text,
            "priority": str(router.priority),
            "middlewares": [*router.middlewares, "retry"],
            "service": router.balancer,
            **({"tls": "true"} if scheme == "https" else {}),
        }
        for router in part.routers
        for scheme in router.schemes
    }


def _place(task: Endpoint, port: int, entry: Endpoint, routes: Routes) -> str | None:
    """Return the address and port at which the entry reaches this port of the task, if any."""
    if ENTRY in task.addresses and ENTRY in entry.addresses:
        return f"{task.addresses[ENTRY]}:{port}"
    node, host_port = routes.nodes.get(task.node_id), task.host_ports.get(f"{port}/tcp")
    if not host_port:
        inside = (one for one in task.ports if one.inside == f"{port}/tcp" and not one.host_ip)
        host_port = next((one.published for one in inside), 0)
    return f"{node.wire.address}:{host_port}" if node and node.wire.address and host_port else None


def _service(balancer: Balancer, places: Iterable[str]) -> Tree:
    urls = [balancer.url] if balancer.url else [f"{balancer.scheme}://{one}" for one in places]
    servers = {"servers": [{"url": url} for url in urls]} if urls else {}
    return {"loadbalancer": {"passhostheader": "true", **balancer.options, **servers}}


def _own_file(entry: Endpoint, challenges_url: str) -> bytes:
    port = next((one.published for one in entry.ports if one.target == PORTS["https"]), 443)
    to_https = {"redirectscheme": {"scheme": "https", "port": str(port), "permanent": "true"}}
    http: Tree = {
        "routers": {"ping": own_router(f"Path(`{PING}`)", "ping@internal")},
        "middlewares": {"retry": _RETRY, TO_HTTPS: to_https},
    }
    if challenges_url:
        http["routers"]["acme"] = own_router(f"PathPrefix(`{CHALLENGES}`)", "acme")
        http["services"] = {"acme": {"loadbalancer": {"servers": [{"url": challenges_url}]}}}
    return file_text({"http": http})
