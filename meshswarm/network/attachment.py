"""Change a task's spec, so that its runtime connects it with the tasks on other nodes."""

import re
from typing import Any

from attrs import evolve

from meshswarm.model.network import (
    MTU,
    Network,
    NetworkUse,
    engine_range,
    gateway_of,
    is_ndots,
    mac_of,
)
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.network.devices import bridge_of
from meshswarm.network.endpoints import Standing
from meshswarm.network.ingress import LOOPBACK
from meshswarm.network.outlook import Outlook
from meshswarm.store.assignments import Assignment

SPANS = "spans_hosts"
"""The key in `NetworkUse.endpoint` that tells the runtime of a network across hosts."""

RESOLVERS = 3
"""How many resolvers a container gets. Engines use no more."""


def attached(assignment: Assignment, outlook: Outlook) -> Assignment:
    """Return the assignment with the networks, resolvers and ports that its runtime must set up."""
    task, spec = assignment.task, assignment.spec
    if spec.runtime is RuntimeKind.PROCESS:
        environment = _service_addresses(outlook, task.stack) | dict(spec.environment)
        return evolve(assignment, spec=evolve(spec, environment=environment))
    joined = [network for network in outlook.networks if network.name in task.addresses]
    uses = {use.name: _local(use, outlook) for use in spec.networks}
    for network in joined:
        address, use = task.addresses[network.name], uses[network.name]
        uses[network.name] = _spanning(use, spec, network, outlook.me.number, address)
    resolvers = {}
    if joined:
        resolvers = {"dns": _resolvers(outlook, joined[0]), "dns_opt": _resolver_options(spec)}
    spec = evolve(spec, networks=tuple(uses.values()), options={**spec.options, **resolvers})
    return evolve(assignment, spec=_with_ports(spec, is_wired=outlook.me.number > 0))


def _service_addresses(outlook: Outlook, stack: str | None) -> dict[str, str]:
    """Return `WEB_ADDRESS=127.0.0.1:8080` for each service of the stack that has a port on every
    node. Plain processes use the host's resolver, which knows no services."""
    services = (
        route for route in outlook.routes.services.values() if stack and route.stack == stack
    )
    return {
        re.sub(r"\W", "_", route.short_name).upper() + "_ADDRESS": f"{LOOPBACK}:{port.published}"
        for route in sorted(services, key=lambda service_route: service_route.name)
        for port in route.ports[:1]
    }


def _local(use: NetworkUse, outlook: Outlook) -> NetworkUse:
    """Return a network that the node may create, if another stack defines it for all hosts."""
    network = outlook.routes.networks.get(use.name)
    if network is None or not use.external:
        return use
    return evolve(use, external=False, internal=network.internal)


def _spanning(
    use: NetworkUse, spec: TaskSpec, network: Network, number: int, address: str
) -> NetworkUse:
    own: dict[str, Any] = {SPANS: True, "ipv4_address": address}
    if "mac_address" not in spec.options or use.name != spec.networks[0].name:
        own["mac_address"] = mac_of(address)
    ranges = {
        "subnet": network.subnet,
        "gateway": gateway_of(network.subnet, number),
        "ip_range": engine_range(network.subnet, number),
    }
    options = {"com.docker.network.bridge.name": bridge_of(network), MTU: str(network.mtu)}
    return evolve(
        use,
        internal=network.internal,
        driver_options=options,
        ipam={"config": [ranges]},
        endpoint=own | dict(use.endpoint),
    )


def _resolvers(outlook: Outlook, network: Network) -> list[str]:
    """Return the node's own resolver, then those of other nodes in the network."""
    hosts = {t.node_id for t in outlook.members[network.name] if t.standing is not Standing.LOST}
    nodes = [outlook.me, *(peer for peer in outlook.peers.values() if peer.id in hosts)]
    return [gateway_of(network.subnet, node.number) for node in nodes[:RESOLVERS]]


def _resolver_options(spec: TaskSpec) -> list[str]:
    """Return the task's `dns_opt` without `ndots`, with which the engine itself answers all names
    without a dot. An empty list would bring in the options of the host, so it gets a default."""
    kept = [option for option in spec.options.get("dns_opt", ()) if not is_ndots(option)]
    return kept or ["attempts:2"]


def _with_ports(spec: TaskSpec, *, is_wired: bool) -> TaskSpec:
    """Leave the ports of every node to the kernel. Where it cannot forward them, let the engine
    publish them on free ports, to which the netservers forward."""
    shared = [port for port in spec.ports if port.is_ingress]
    own = tuple(port for port in spec.ports if not port.is_ingress)
    if is_wired:
        return evolve(spec, ports=own, exposed=(*spec.exposed, *(port.inside for port in shared)))
    free = (evolve(port, published=0, host_ip="0.0.0.0", is_ingress=False) for port in shared)
    return evolve(spec, ports=(*own, *dict.fromkeys(free)))
