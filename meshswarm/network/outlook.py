"""Combine the cluster's routes with what one node knows by itself."""

from collections.abc import Mapping, Sequence
from functools import cached_property

from attrs import Factory, evolve, frozen

from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.network import Network, node_address, tunnel_address
from meshswarm.model.node_condition import Symptoms
from meshswarm.network.endpoints import Standing, TaskEndpoint
from meshswarm.network.routes import NodeRoute, Routes
from meshswarm.network.served import OpenNamespace
from meshswarm.store.view import Table


@frozen(kw_only=True)
class Inside:
    """A started container, as its own node sees it."""

    address: str = ""
    """The address from which the container answers clients outside; empty if it cannot."""
    is_balanced: bool = False
    """Whether the node can load rules for virtual addresses into the container."""
    is_walled: bool = False
    """See `Held.is_walled`."""
    outpost: OpenNamespace | None = None
    """The namespace of a walled container, if the node can enter it."""
    inlet: tuple[OpenNamespace, tuple[int, ...]] | None = None
    """The namespace and the `Inlet.versions` of the entry's container, if the node can enter it."""


@frozen(kw_only=True, slots=False)
class Outlook:
    """The cluster as one node sees it."""

    routes: Routes
    me: NodeRoute
    containers: Mapping[TaskId, Inside] = Factory(dict)
    silent: frozenset[NodeId] = frozenset()
    """The nodes from which nothing arrives here, although the managers may hear them."""
    moving: frozenset[ServiceId] = frozenset()
    """The services that a takeover has left without a task to connect to."""
    former: Mapping[str, ServiceId] = Factory(dict)
    """The addresses of former tasks that requests in the entry may still try, with the services."""

    @cached_property
    def heard(self) -> Routes:
        """Return the routes in which no task of a silent node counts as serving."""
        unheard = [
            ((Table.TASKS, endpoint.task_id), evolve(endpoint, standing=Standing.SILENT))
            for endpoint in (self.routes.tasks.values() if self.silent else ())
            if endpoint.node_id in self.silent and endpoint.standing is Standing.SERVING
        ]
        return self.routes.changed(self.routes.index, unheard) if unheard else self.routes

    @cached_property
    def endpoints(self) -> Mapping[ServiceId, Sequence[TaskEndpoint]]:
        """Return the endpoints of each service, sorted by task id."""
        found: dict[ServiceId, list[TaskEndpoint]] = {}
        for task_id in sorted(self.routes.tasks):
            one = self.heard.tasks[task_id]
            found.setdefault(one.service_id, []).append(one)
        return found

    @cached_property
    def own(self) -> Sequence[TaskEndpoint]:
        """Return the endpoints on this node."""
        return [
            endpoint for endpoint in self.routes.tasks.values() if endpoint.node_id == self.me.id
        ]

    @cached_property
    def networks(self) -> Sequence[Network]:
        """Return the networks in which tasks or standbys of this node have addresses, by name."""
        names = {name for endpoint in self.own for name in endpoint.addresses if self.me.number}
        streams = self.routes.volume_sets.values() if self.me.number else ()
        names |= {route.network for route in streams if self.me.id in route.addresses}
        return [
            self.routes.networks[name] for name in sorted(names) if name in self.routes.networks
        ]

    @cached_property
    def members(self) -> Mapping[str, Sequence[TaskEndpoint]]:
        """Return the endpoints in each of `networks`."""
        found: dict[str, list[TaskEndpoint]] = {network.name: [] for network in self.networks}
        for endpoints in self.endpoints.values():
            for endpoint in endpoints:
                for name in endpoint.addresses.keys() & found.keys():
                    found[name].append(endpoint)
        return found

    @cached_property
    def peers(self) -> Mapping[NodeId, NodeRoute]:
        """Return the other nodes that this one reaches over the overlay, by their numbers."""
        nodes = sorted(self.routes.nodes.values(), key=lambda node: node.number)
        others = (node for node in nodes if node.number and node.id != self.me.id)
        return {node.id: node for node in others} if self.me.number else {}

    @cached_property
    def answering(self) -> frozenset[str]:
        """Return the addresses of the tasks that still accept or refuse a connection, and of their
        nodes. A handshake with one of them may be under way."""
        mute = (Standing.WAITING, Standing.SILENT, Standing.LOST)
        found = {inside.address for inside in self.containers.values()}
        for endpoint in self.heard.tasks.values():
            node = self.routes.nodes.get(endpoint.node_id)
            runs = (
                endpoint.node_id != self.me.id
                or endpoint.is_process
                or endpoint.task_id in self.containers
            )
            runs &= endpoint.node_id not in self.silent
            if node and not node.is_down and runs and endpoint.standing not in mute:
                found |= {
                    *endpoint.addresses.values(),
                    node_address(self.me.wire.pool, node.number),
                }
        return frozenset(found)

    @cached_property
    def held(self) -> frozenset[ServiceId]:
        """Return the services whose new connections wait for the end of a move or takeover."""
        names = {route.held for route in self.routes.volume_sets.values() if route.held}
        services = self.routes.services.values() if names else ()
        return self.moving.union(route.id for route in services if route.name in names)

    @cached_property
    def all_are_wired(self) -> bool:
        """Return whether every node needs the overlay's devices, and so must answer pings.

        Without networks and published ports, only primaries and standbys of volumes have them.
        """
        return bool(self.routes.networks) or any(x.ports for x in self.routes.services.values())

    def in_network(self, service_id: ServiceId, network: Network) -> list[TaskEndpoint]:
        """Return the service's endpoints that have an address in the network."""
        return [
            endpoint
            for endpoint in self.endpoints.get(service_id, ())
            if network.name in endpoint.addresses
        ]

    def is_encrypted(self, peer: NodeRoute) -> bool:
        """Return whether the traffic to this node goes through WireGuard."""
        return bool(self.me.wire.public_key and peer.wire.public_key)

    def refuses(self, node: NodeRoute) -> bool:
        """Return whether no traffic of tasks may go to this node, or come from it."""
        return self.me.wire.refuses(node.wire)

    def way_to(self, peer: NodeRoute) -> str:
        """Return the address to which VXLAN packets for this node go."""
        if self.is_encrypted(peer):
            return tunnel_address(self.me.wire.pool, peer.number)
        return peer.wire.address


# --- the health of the links to other nodes, judged by pings --------------------------------------

BURST = 6
"""How many pings a doubted node gets in each round. The others get one."""

CUT_ROUNDS, FIRST_ROUNDS = 5, 20
"""A node is unreached after this many rounds without an answer. The second number holds if it has
not answered since it came up, because it may still be creating its devices."""

LOSSY_ROUNDS, OF_ROUNDS = 4, 6
"""A link is lossy once this many of the last rounds have lost some of their pings, but not all."""

CALM_ROUNDS = 30
"""A link is doubted, and stays lossy, until this many rounds in a row have lost nothing."""


@frozen(kw_only=True)
class LinkHealth:
    """The recent answers of one node. A round takes one to two seconds."""

    has_answered: bool = False
    unanswered: int = 0
    calm: int = CALM_ROUNDS
    partial: tuple[bool, ...] = ()
    is_lossy: bool = False

    @property
    def pings(self) -> int:
        """Return how many pings the next round sends."""
        return BURST if self.calm < CALM_ROUNDS and not self.is_unreached else 1

    @property
    def is_unreached(self) -> bool:
        """Return whether the overlay to the node counts as cut."""
        return self.unanswered >= (CUT_ROUNDS if self.has_answered else FIRST_ROUNDS)

    def after(self, answers: int) -> LinkHealth:
        """Return the health after a round of `pings` with this many answers."""
        calm = min(self.calm + 1, CALM_ROUNDS) if answers >= self.pings else 0
        partial = (*self.partial, 0 < answers < self.pings)[-OF_ROUNDS:]
        return LinkHealth(
            has_answered=self.has_answered or answers > 0,
            unanswered=0 if answers else self.unanswered + 1,
            calm=calm,
            partial=partial,
            is_lossy=sum(partial) >= LOSSY_ROUNDS or (self.is_lossy and calm < CALM_ROUNDS),
        )

    def excused(self) -> LinkHealth:
        """Return the health of a node that need not answer at present."""
        return evolve(self, has_answered=False, unanswered=0)


def symptoms_of(links: Mapping[NodeId, LinkHealth]) -> Symptoms:
    """Return the report on these links."""
    return Symptoms(
        unreached=tuple(sorted(key for key, health in links.items() if health.is_unreached)),
        lossy=tuple(sorted(key for key, health in links.items() if health.is_lossy)),
    )
