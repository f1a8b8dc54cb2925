"""Decide where one node sends the connections to published ports, and which lead to a dead end."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Network, collapse_addresses

from attrs import Factory, evolve, frozen

from meshswarm.ids import ServiceId
from meshswarm.model.network import Protocol, node_address, substitutes_of
from meshswarm.network.endpoints import Standing, TaskEndpoint, chosen
from meshswarm.network.outlook import Inside, Outlook
from meshswarm.network.served import Dialing, Forward, Inlet
from meshswarm.store.lookups.ports import is_private

Target = tuple[str, int]
PortKey = tuple[int, Protocol]

LOOPBACK = "127.0.0.1"

_PRIVATE = (
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.168.0.0/16",
)
_PRIVATE_IPV6 = ("::1/128", "fc00::/7", "fe80::/10")
"""The networks that the internet does not route. Tailscale uses 100.64.0.0/10."""


@frozen(kw_only=True)
class Ingress:
    """One published port on one node."""

    port: int
    protocol: Protocol
    service: str
    targets: tuple[Target, ...] = ()
    """Where the kernel sends clients: to tasks of this node, or else to nodes with tasks."""
    arriving: tuple[Target, ...] = ()
    """Where the kernel sends connections that another node has passed on. They never go to a third
    node. So a task that leaves still gets them, until the other nodes know."""
    forward: Forward | None = None
    """The netserver's targets; None if a task listens on this port of the node."""
    waits: bool = False
    """Whether new connections wait, because the service moves."""
    is_private: bool = False
    """Whether only the clients in `private_networks` may connect."""


def ingresses_of(outlook: Outlook) -> tuple[Ingress, ...]:
    """Return the node's published ports, in order."""
    shares_host = outlook.me.wire.is_loopback
    on_host = outlook.routes.tasks.values() if shares_host else outlook.own
    holders = {
        port: endpoint.service_id
        for endpoint in on_host
        for port in endpoint.node_ports
        if endpoint.standing is not Standing.LOST
    }
    found: list[Ingress] = []
    for key, service_ids in _publishers(outlook).items():
        service_id = min(service_ids, key=lambda service_id: _rank(outlook, key, service_id))
        holder = holders.get(key)
        is_own_port = shares_host and key[0] in outlook.routes.services[service_id].own_ports
        if holder in (None, service_id) and not is_own_port:
            found.append(_ingress(outlook, key, service_id, is_held=holder is not None))
    return tuple(sorted(found, key=lambda ingress: (ingress.port, ingress.protocol.value)))


def dialing_of(outlook: Outlook, *, is_connected: bool) -> Dialing:
    """Return how the node's netserver calls the targets of its published ports."""
    inlets = (
        Inlet(target=target, namespace=inlet[0], port=port.target, versions=inlet[1])
        for endpoint in outlook.own
        if (inlet := outlook.containers.get(endpoint.task_id, Inside()).inlet)
        for key, port in endpoint.ingress_ports.items()
        for target in _here(outlook, [endpoint], key, LOOPBACK)
    )
    outsiders = {route.wire.address for route in outlook.routes.nodes.values() if not route.number}
    return Dialing(
        inlets=tuple(inlets),
        substitutes=substitutes_of(outlook.me.number) if is_connected else "",
        outsiders=tuple(sorted(outsiders - {LOOPBACK})),
    )


def private_networks(outlook: Outlook) -> tuple[str, ...]:
    """Return the IPv4 networks that may use a private port, without overlaps. Nodes and their
    containers are among them, also if their addresses are public."""
    hosts = (node.wire.address for node in outlook.routes.nodes.values())
    networks = map(IPv4Network, filter(None, (*_PRIVATE, outlook.me.wire.pool, *hosts)))
    return tuple(map(str, collapse_addresses(networks)))


def _is_private(outlook: Outlook, key: PortKey, service_id: ServiceId) -> bool:
    """Return whether the port is private in the service's spec, or else in a task that has it."""
    service, tasks = outlook.routes.services[service_id], outlook.endpoints.get(service_id, ())
    ports = [port for port in service.ports if (port.published, port.protocol) == key]
    ports = ports or [task.ingress_ports[key] for task in tasks if key in task.ingress_ports]
    return any(is_private(port, of_database=service.is_database) for port in ports)


def _publishers(outlook: Outlook) -> Mapping[PortKey, set[ServiceId]]:
    """Return the services that publish each port, now or in a revision that still runs."""
    found: dict[PortKey, set[ServiceId]] = {}
    for service in outlook.routes.services.values():
        tasks = outlook.endpoints.get(service.id, ())
        running = (
            port
            for endpoint in tasks
            if endpoint.standing is not Standing.LOST
            for port in endpoint.ports
        )
        for port in (*service.ports, *running):
            if port.is_ingress:
                found.setdefault((port.published, port.protocol), set()).add(service.id)
    return found


def _rank(outlook: Outlook, key: PortKey, service_id: ServiceId) -> tuple[bool, bool, int, str]:
    """Order services with the same port: one with a task here, one with any task, the oldest.

    During a rollout that adds or removes the port, only the tasks that have it count.
    """
    service = outlook.routes.services[service_id]
    tasks = [
        endpoint
        for endpoint in outlook.endpoints.get(service_id, ())
        if endpoint.standing is not Standing.LOST and key in endpoint.ingress_ports
    ]
    is_here = any(endpoint.node_id == outlook.me.id for endpoint in tasks)
    return not is_here, not tasks, service.created_at_ms, service.name


def _ingress(outlook: Outlook, key: PortKey, service_id: ServiceId, *, is_held: bool) -> Ingress:
    me, (number, protocol) = outlook.me, key
    endpoints = [
        endpoint
        for endpoint in outlook.endpoints.get(service_id, ())
        if key in endpoint.ingress_ports
    ]
    best = chosen(endpoint for endpoint in endpoints if not _is_refused(outlook, endpoint))
    near = [endpoint for endpoint in best if endpoint.node_id == me.id]
    far = [endpoint for endpoint in best if endpoint.node_id != me.id]
    own = chosen(endpoint for endpoint in endpoints if endpoint.node_id == me.id)
    host = node_address(me.wire.pool, me.number) if me.number else LOOPBACK
    wired = [endpoint for endpoint in far if endpoint.node_id in outlook.peers]
    is_closed = _is_private(outlook, key, service_id)
    forward = Forward(
        port=number,
        protocol=protocol,
        near=tuple(_here(outlook, near, key, LOOPBACK)),
        far=tuple(_elsewhere(outlook, wired or far, key)),  # only the overlay keeps a substitute
        admitted=(*private_networks(outlook), *_PRIVATE_IPV6) if is_closed else (),
    )
    return Ingress(
        port=number,
        protocol=protocol,
        service=outlook.routes.services[service_id].name,
        targets=tuple(_here(outlook, near, key, host)) or tuple(_elsewhere(outlook, wired, key)),
        arriving=tuple(_here(outlook, own, key, host)),
        forward=None if is_held else forward,
        waits=service_id in outlook.held and protocol is Protocol.TCP,
        is_private=is_closed,
    )


def _is_refused(outlook: Outlook, task: TaskEndpoint) -> bool:
    node = outlook.routes.nodes.get(task.node_id)
    return node is not None and outlook.refuses(node)


def _here(
    outlook: Outlook, tasks: Sequence[TaskEndpoint], key: PortKey, host: str
) -> Iterator[Target]:
    """Yield where these tasks of this node listen. `host` is an address of the node."""
    for endpoint in tasks:
        port = endpoint.ingress_ports[key]
        host_port = endpoint.host_ports.get(port.inside)
        if host_port and (endpoint.is_process or not outlook.me.number):
            yield host, host_port
        elif address := outlook.containers.get(endpoint.task_id, Inside()).address:
            yield address, port.target


def _elsewhere(outlook: Outlook, tasks: Sequence[TaskEndpoint], key: PortKey) -> Iterator[Target]:
    """Yield where these tasks of other nodes are reached: a node once for each of its tasks."""
    me = outlook.me
    for endpoint in tasks:
        node, port = outlook.routes.nodes.get(endpoint.node_id), endpoint.ingress_ports[key]
        if node is None or (node.wire.is_loopback and not me.wire.is_loopback):
            continue
        if node.id in outlook.peers:
            yield node_address(me.wire.pool, node.number), port.published
        elif node.number:
            yield node.wire.address, port.published
        elif node.wire.address and port.inside in endpoint.host_ports:
            yield node.wire.address, endpoint.host_ports[port.inside]


# --- dead ends: the addresses behind which a task has just ended or was lost ----------------------
# A task that ends in order closes its connections. Those that are still open afterwards will never
# get an answer: the task was lost or fenced, or its last packets were.

_RUNNING = frozenset(Standing) - {Standing.WAITING, Standing.ENDED, Standing.LOST}


@frozen(kw_only=True)
class DeadEnds:
    """The places to which no connection may stay open."""

    tasks: Mapping[str, str] = Factory(dict)
    """The addresses of tasks in networks, each with the virtual address of its service, or ""."""
    targets: frozenset[Target] = frozenset()
    """The addresses and TCP ports to which this host has led published ports."""


def dead_ends(before: Outlook | None, after: Outlook) -> DeadEnds:
    """Return the dead ends that are new since `before`; if that is None, all lost tasks count."""
    running = {key for key, endpoint in after.routes.tasks.items() if endpoint.standing in _RUNNING}
    counted = _RUNNING if before else _RUNNING | {Standing.LOST}
    before = before or after
    earlier = [
        endpoint for endpoint in before.routes.tasks.values() if endpoint.standing in counted
    ]
    # The kernel goes on sending for a plain process that has ended.
    gone = [
        endpoint
        for endpoint in earlier
        if endpoint.task_id not in running
        and (not endpoint.is_process or endpoint.task_id in after.routes.tasks)
    ]
    if not gone:
        return DeadEnds()
    staying = (endpoint for endpoint in earlier if endpoint.task_id in running)
    networks = before.routes.networks
    return DeadEnds(
        tasks={
            address: networks[name].services.get(endpoint.service_id, "")
            for endpoint in gone
            for name, address in endpoint.addresses.items()
            if name in networks
        },
        targets=_targets(before, gone) - _targets(before, staying),
    )


def passed_on(outlook: Outlook, ingress: Ingress) -> frozenset[Target]:
    """Return the targets on other nodes to which this host leads a TCP port."""
    peers = {node_address(outlook.me.wire.pool, peer.number) for peer in outlook.peers.values()}
    targets = ingress.targets if ingress.protocol is Protocol.TCP else ()
    return frozenset(target for target in targets if target[0] in peers)


def closed(outlook: Outlook, ingress: Ingress) -> Ingress:
    """Return the port as a host has it just before it goes: it passes no connection on."""
    if not passed_on(outlook, ingress):
        return ingress
    forward = ingress.forward and evolve(ingress.forward, near=(), far=())
    return evolve(ingress, targets=(), forward=forward)


def _targets(outlook: Outlook, tasks: Iterable[TaskEndpoint]) -> frozenset[Target]:
    """Return the targets on other nodes. On this node, the fence resets the connections itself."""
    return frozenset(
        (node_address(outlook.me.wire.pool, outlook.peers[endpoint.node_id].number), port)
        for endpoint in tasks
        if endpoint.node_id in outlook.peers
        for port, protocol in endpoint.ingress_ports
        if protocol is Protocol.TCP
    )
