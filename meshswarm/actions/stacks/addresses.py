"""Find the addresses at which the services of a stack answer. Pure."""

import re
from collections.abc import Iterable, Iterator, Sequence

from attrs import frozen

from meshswarm.entry.labels import Router
from meshswarm.entry.routing import route, sources_of
from meshswarm.entry.services import goes_to_zero
from meshswarm.ids import NodeId
from meshswarm.model.entry import ENTRY, EntrySettings
from meshswarm.model.network import Port
from meshswarm.model.node import Node
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.network.endpoints import Standing, carries_traffic, standing_of
from meshswarm.store.view import View

_PUBLISHED = re.compile(r"(?P<ip>.*):(?P<port>\d+)->(?P<inside>\d+/(?P<protocol>\w+))")
_PATH = re.compile(r"(?<!!)Path(?:Prefix)?\(`([^`]*)`\)")
_EVERYWHERE = ("", "0.0.0.0", "::")
_USUAL_PORTS = {"http": 80, "https": 443}


@frozen(kw_only=True)
class Address:
    """A place at which a service answers."""

    address: str
    """A URL for a route of the entry, or `HOST:PORT` for a published port."""
    protocol: str
    """`http` or `https` for a route; `tcp`, `udp` or `sctp` for a port."""
    node: str | None = None
    """The name of the node that has this address; None for a route by host name."""


def addresses_of(view: View, stack: str) -> dict[str, tuple[Address, ...]]:
    """Return the routes and then the published ports of each service that can answer.

    The view needs the services, tasks, nodes and HTTP entries.
    """
    return service_addresses(
        view, (service for service in view.services_of(stack) if _answers(view, service))
    )


def is_off(spec: ServiceSpec) -> bool:
    """Return whether the service is stopped or scaled to 0, and nothing starts it by itself."""
    return not spec.replicas and spec.autoscale is None


def _answers(view: View, service: Service) -> bool:
    """Return whether a task serves, or a request would start one."""
    tasks = (task for task in view.tasks_of(service.id) if task.node_id is not None)
    standings = {standing_of(task, view.nodes.get(task.node_id or NodeId(""))) for task in tasks}
    return Standing.SERVING in standings or goes_to_zero(service.spec)


def service_addresses(view: View, services: Iterable[Service]) -> dict[str, tuple[Address, ...]]:
    """Return the same as `addresses_of`, for these services, unless they are off."""
    nodes = [node for node in view.sorted_nodes() if carries_traffic(node)]
    found = {
        service.spec.name: list(published(view, service, service.spec.task.ports))
        for service in services
        if not is_off(service.spec)
    }
    if (entry := view.http_entries.get(ENTRY)) is not None and ENTRY in view.service_ids:
        for part in route(sources_of(view.services.values())):
            if part.source.name in found:
                found[part.source.name][:0] = _routes(part.routers, entry.settings, nodes)
    return {name: tuple(dict.fromkeys(own)) for name, own in found.items() if own}


def _routes(
    routers: Iterable[Router], settings: EntrySettings, nodes: list[Node]
) -> Iterator[Address]:
    """Yield a URL for each host and path. Where both schemes are served, only HTTPS is named."""
    schemes: dict[tuple[str, str], set[str]] = {}
    for router in routers:
        for place in _places(router):
            schemes.setdefault(place, set()).update(router.schemes)
    for (host, path), served in sorted(schemes.items()):
        if path.endswith("/") and (host, path[:-1]) in schemes:
            continue
        scheme = "https" if "https" in served else "http"
        port = settings.https_port if scheme == "https" else settings.http_port
        rest = ("" if port == _USUAL_PORTS[scheme] else f":{port}") + path
        if host:
            yield Address(address=f"{scheme}://{host}{rest}", protocol=scheme)
            continue
        for node in nodes:
            yield Address(
                address=f"{scheme}://{_host(node)}{rest}", protocol=scheme, node=node.name
            )


def _places(router: Router) -> Iterator[tuple[str, str]]:
    """Yield the host and the path of each alternative of the rule. Each is "" if any will do."""
    for case in router.rule.cases:
        is_plain = "!(" not in case and " || " not in case
        path = max(_PATH.findall(case), key=len, default="") if is_plain else ""
        hosts = [host for host in router.rule.hosts if f"Host(`{host}`)" in case]
        if hosts or "Host" not in case:  # a pattern for hosts gives no address
            yield from ((host, "" if path == "/" else path) for host in hosts or [""])


def published(view: View, service: Service, ports: Sequence[Port]) -> tuple[Address, ...]:
    """Return the addresses of these ports of the service."""
    return tuple(dict.fromkeys(_ports(view, service, ports)))


def _ports(view: View, service: Service, ports: Sequence[Port]) -> Iterator[Address]:
    """Yield the ports on which all nodes answer, and then those of the tasks that serve."""
    nodes = [node for node in view.sorted_nodes() if carries_traffic(node)]
    for port in ports:
        if port.is_ingress:
            yield from (_on(node, "", port.published, port.protocol.value) for node in nodes)
    own = {port.inside for port in ports if not port.is_ingress}
    for task in sorted(view.tasks_of(service.id), key=lambda task: (task.slot, task.id)):
        node = view.nodes.get(task.node_id) if task.node_id else None
        if node is not None and standing_of(task, node) is Standing.SERVING:
            for found in filter(None, map(_PUBLISHED.fullmatch, task.status.published)):
                if found["inside"] in own:
                    yield _on(node, found["ip"].strip("[]"), int(found["port"]), found["protocol"])


def _on(node: Node, ip: str, port: int, protocol: str) -> Address:
    host = _host(node) if ip in _EVERYWHERE else _bracketed(ip)
    return Address(address=f"{host}:{port}", protocol=protocol, node=node.name)


def _host(node: Node) -> str:
    """Return the node's address in the cluster, or its name if it has reported none."""
    known = (node.description.wire.address, *node.description.addresses)
    return _bracketed(next(filter(None, known), node.name))


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host
