"""Derive from the state what every node must know to route traffic, and keep a copy of it.

Each route has the key of the row from which it follows. So a manager sends only the routes that
have changed.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from attrs import Factory, evolve, frozen

from meshswarm.entry.labels import Labelled
from meshswarm.entry.services import goes_to_zero, is_routed, served_labels
from meshswarm.formats import codec
from meshswarm.formats.text_codes import GONE
from meshswarm.ids import Index, NodeId, ServiceId, TaskId, digest_id
from meshswarm.model.entry import HttpEntry
from meshswarm.model.network import EndpointMode, Network, Port, Wire
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.service import Service
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.wal import Stream
from meshswarm.network.endpoints import TaskEndpoint, endpoint_of
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.lookups.ports import is_database, open_ports
from meshswarm.store.lookups.replacements import clients_of, is_replaced, is_taken_over, should_run
from meshswarm.store.lookups.volume_groups import volume_groups_of
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import Key, Table, View

STREAM, APPLIED, CONFIRM = "routes", "routes.applied", "routes.confirm"
"""The stream of routes; a node's note that they are in force; the call that waits for all nodes."""

CONFIRM_S = 5.0
"""How long a task that leaves waits for all nodes to stop sending it new connections."""


@codec.stored_as(is_unhealthy="is_sick")
@frozen(kw_only=True)
class NodeRoute:
    """How a node is reached."""

    id: NodeId
    name: str
    number: int = 0
    """The node's number; 0 if it cannot join networks across hosts."""
    wire: Wire = Wire()
    is_down: bool = False
    is_away: bool = False
    """Whether the node announced a restart or a shutdown, and has not returned."""
    is_drained: bool = False
    is_unhealthy: bool = False
    interfaces: tuple[str, ...] = ()
    """The host's own addresses, as in `AddressFacts`."""


@frozen(kw_only=True)
class ServiceRoute:
    """The names and ports of a service."""

    id: ServiceId
    name: str
    stack: str | None = None
    aliases: Mapping[str, tuple[str, ...]] = Factory(dict)
    """The service's further names in each of its networks."""
    endpoint_mode: EndpointMode = EndpointMode.VIP
    ports: tuple[Port, ...] = ()
    """The ports that are published on every node."""
    own_ports: tuple[int, ...] = ()
    """The numbers of those ports on which the service's plain processes listen themselves."""
    is_database: bool = False
    """Whether the service runs a known database, so that all its ports are private by default."""
    is_single: bool = False
    """Whether the service has exactly one replica."""
    created_at_ms: int = 0
    http: Labelled | None = None
    """The labels that the HTTP entry serves."""
    goes_to_zero: bool = False
    """Whether the entry holds requests while the service has no ready task."""
    holds: tuple[ServiceId, ...] = ()
    """The services whose requests wait in the entry, because this one is being replaced."""
    has_standby: bool = False
    """Whether the service should run, and its volume group has a standby, or has used one."""
    waiters: tuple[ServiceId, ...] = ()
    """The services whose requests wait in the entry during a takeover of this one."""
    is_taken_over: bool = False
    """Whether no task of the service is ready, because its volume group changes its primary."""

    @property
    def short_name(self) -> str:
        """Return the service's name in its Compose file."""
        return self.name.removeprefix(f"{self.stack}_") if self.stack else self.name


@frozen(kw_only=True)
class AccountRoute:
    """The data that nodes need to answer an authority's challenges, and to keep the address."""

    thumbprint: str
    """Empty if the cluster has no account yet."""
    address: str = ""
    """The floating address, if keepalived moves it."""
    has_command: bool = False
    """Whether the leader moves the address with a command, or keeps DNS records. Each node then
    reports whether the entry answers there."""
    holder: NodeId | None = None
    """The node to which that command has led the clients."""
    dashboard: str = ""
    """The host name at which the entry serves the dashboard; empty if it does not."""


@frozen(kw_only=True)
class CertificateRoute:
    """The note that a certificate exists. Only nodes that run an entry may fetch it."""

    digest: str


@frozen(kw_only=True)
class StreamRoute:
    """The standbys of a streamed volume group. They are in a network, but are not tasks."""

    network: str
    addresses: Mapping[NodeId, str]
    held: str = ""
    """The name of the service whose new connections wait, because its volumes move."""


Route = (
    NodeRoute
    | Network
    | ServiceRoute
    | TaskEndpoint
    | AccountRoute
    | CertificateRoute
    | StreamRoute
)

KINDS: Mapping[Table, type[Route]] = {
    Table.NODES: NodeRoute,
    Table.NETWORKS: Network,
    Table.SERVICES: ServiceRoute,
    Table.TASKS: TaskEndpoint,
    Table.HTTP_ENTRIES: AccountRoute,
    Table.CERTIFICATES: CertificateRoute,
    Table.VOLUME_SETS: StreamRoute,
}
"""The tables from which routes follow. The fields of `Routes` have their names."""


@frozen(kw_only=True)
class Routes:
    """All routes of the cluster at one log index."""

    index: Index = Index(0)
    nodes: Map[NodeId, NodeRoute] = Map()
    networks: Map[str, Network] = Map()
    services: Map[ServiceId, ServiceRoute] = Map()
    tasks: Map[TaskId, TaskEndpoint] = Map()
    http_entries: Map[str, AccountRoute] = Map()
    certificates: Map[str, CertificateRoute] = Map()
    volume_sets: Map[str, StreamRoute] = Map()

    def changed(self, index: Index, changes: Iterable[tuple[Key, Route | None]]) -> Routes:
        """Return the routes after these changes. None removes a route."""
        tables: dict[str, Any] = {kind.value: getattr(self, kind.value).mutate() for kind in KINDS}
        for (table, key), route in changes:
            if route is None:
                tables[table.value].pop(key, None)
            else:
                tables[table.value][key] = route
        return Routes(index=index, **{name: rows.finish() for name, rows in tables.items()})


def routes_of(view: View) -> Routes:
    """Return all routes of this state."""
    return Routes().changed(view.index, ((key, route_of(view, key)) for key in all_keys(view)))


def all_keys(view: View) -> Iterable[Key]:
    """Return the keys of all rows that may have a route."""
    return ((table, key) for table in KINDS for key in getattr(view, table.value))


def route_of(view: View, key: Key) -> Route | None:
    """Return the route that follows from the row with this key, if any."""
    table, name = key
    if table is Table.TASKS and (task := view.tasks.get(TaskId(name))):
        return endpoint_of(view, task)
    if table is Table.SERVICES and (service := view.services.get(ServiceId(name))):
        return _service_route(view, service)
    if table is Table.NODES and (node := view.nodes.get(NodeId(name))):
        # A node that was left behind may still run in the original cluster.
        return None if node.message == GONE or node.is_witness else _node_route(node)
    if table is Table.HTTP_ENTRIES and (entry := view.http_entries.get(name)):
        return None if is_held(view) else _entry_route(entry)
    if table is Table.CERTIFICATES and (row := view.certificates.get(name)) and row.issued:
        return CertificateRoute(digest=digest_id("chain", row.issued.chain))
    if table is Table.VOLUME_SETS and name in view.volume_sets:
        return _stream_route(view.volume_sets[name].stream)
    return view.networks.get(name) if table is Table.NETWORKS else None


def _node_route(node: Node) -> NodeRoute:
    return NodeRoute(
        id=node.id,
        name=node.name,
        number=node.number if node.is_wired else 0,
        wire=evolve(node.description.wire, problems=()),
        is_down=node.state is NodeState.DOWN,
        is_away=node.restart_ms > 0 or node.is_shutting_down,
        is_drained=node.availability is Availability.DRAIN,
        is_unhealthy=node.is_unhealthy,
        interfaces=facts.interfaces if (facts := node.description.floating) else (),
    )


def _stream_route(stream: Stream) -> StreamRoute | None:
    held = stream.service if stream.held_ms else ""
    route = StreamRoute(network=stream.network, addresses=stream.addresses, held=held)
    return route if stream.network else None


def _entry_route(entry: HttpEntry) -> AccountRoute | None:
    settings = entry.settings
    has_command = bool(settings.address_command or settings.dns)
    route = AccountRoute(
        thumbprint=entry.account.thumbprint if entry.account else "",
        address="" if settings.address_command else settings.address,
        has_command=has_command,
        holder=entry.move.holder if entry.move else None,
        dashboard=settings.dashboard,
    )
    return route if route.thumbprint or route.address or has_command or route.dashboard else None


def _service_route(view: View, service: Service) -> ServiceRoute | None:
    spec, task = service.spec, service.spec.task
    ports = tuple(port for port in open_ports(task) if port.is_ingress)
    http = served_labels(spec)
    if not (ports or task.networks or http):
        return None
    hostname = str(task.options.get("hostname", ""))
    own = (hostname,) if hostname and "{{" not in hostname else ()
    groups = volume_groups_of(view, spec.name)
    has_standby = any(row.standbys or _has_moved(row) for row in groups)
    has_standby = has_standby and should_run(view, service)
    waiters = _waiters(view, service) if has_standby else ()
    return ServiceRoute(
        id=service.id,
        name=spec.name,
        stack=spec.stack,
        aliases={use.name: (*use.aliases, *own) for use in task.networks},
        endpoint_mode=spec.endpoint_mode,
        ports=ports,
        own_ports=tuple(port.published for port in ports if task.host_port(port) == port.published),
        is_database=is_database(task),
        is_single=spec.replicas == 1 and not spec.mode.is_global,
        created_at_ms=service.created_at_ms,
        http=http,
        goes_to_zero=http is not None and goes_to_zero(spec),
        holds=held_by(view, service),
        has_standby=has_standby,
        waiters=tuple(key for key in waiters if should_run(view, view.services[key])),
        is_taken_over=has_standby and is_taken_over(view, service, groups),
    )


def _has_moved(row: VolumeGroup) -> bool:
    return row.last_switch is not None and row.last_switch.source != row.primary


def held_by(view: View, service: Service) -> tuple[ServiceId, ...]:
    """Return the routed services whose requests wait for a planned replacement of this one."""
    return _waiters(view, service) if is_replaced(view, service) else ()


def _waiters(view: View, service: Service) -> tuple[ServiceId, ...]:
    concerned = sorted({service.id, *clients_of(view, service)})
    return tuple(
        service_id for service_id in concerned if is_routed(view.services[service_id].spec)
    )


def encode_change(key: Key, route: Route | None) -> bytes:
    """Return a changed route as one item of a CBOR array."""
    return codec.dumps_in_order([key[0].value, key[1], route and codec.unstructure(route)])


def decode_changes(data: bytes) -> list[tuple[Key, Route | None]]:
    """Return the changes in a CBOR array, except those of tables that a later release adds.

    :raises Undecodable: if the bytes are no such array.
    """
    known = {table.value: table for table in KINDS}
    changes: list[tuple[Key, Route | None]] = []
    for name, key, plain in codec.structure(codec.loads(data), list[tuple[str, str, Any]]):
        if table := known.get(name):
            route = None if plain is None else codec.structure(plain, KINDS[table], lenient=True)
            changes.append(((table, key), route))
    return changes
