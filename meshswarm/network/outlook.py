"""Combine the cluster's routes with what one node knows by itself."""

from collections.abc import Mapping, Sequence
from functools import cached_property

from attrs import Factory, evolve, frozen

from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.addresses import node_address, tunnel_address
from meshswarm.model.network import Network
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

    @cached_property
    def heard(self) -> Routes:
        """Return the routes in which no task of a silent node counts as serving."""
        unheard = [
            ((Table.TASKS, one.task_id), evolve(one, standing=Standing.SILENT))
            for one in (self.routes.tasks.values() if self.silent else ())
            if one.node_id in self.silent and one.standing is Standing.SERVING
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
        return [one for one in self.routes.tasks.values() if one.node_id == self.me.id]

    @cached_property
    def networks(self) -> Sequence[Network]:
        """Return the networks in which tasks or standbys of this node have addresses, by name."""
        names = {name for one in self.own for name in one.addresses if self.me.number}
        streams = self.routes.volume_sets.values() if self.me.number else ()
        names |= {one.network for one in streams if self.me.id in one.addresses}
        return [
            self.routes.networks[name] for name in sorted(names) if name in self.routes.networks
        ]

    @cached_property
    def members(self) -> Mapping[str, Sequence[TaskEndpoint]]:
        """Return the endpoints in each of `networks`."""
        found: dict[str, list[TaskEndpoint]] = {network.name: [] for network in self.networks}
        for endpoints in self.endpoints.values():
            for one in endpoints:
                for name in one.addresses.keys() & found.keys():
                    found[name].append(one)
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
        found = {one.address for one in self.containers.values()}
        for one in self.heard.tasks.values():
            node = self.routes.nodes.get(one.node_id)
            runs = one.node_id != self.me.id or one.is_process or one.task_id in self.containers
            runs &= one.node_id not in self.silent
            if node and not node.is_down and runs and one.standing not in mute:
                found |= {*one.addresses.values(), node_address(self.me.wire.pool, node.number)}
        return frozenset(found)

    @cached_property
    def held(self) -> frozenset[ServiceId]:
        """Return the services whose new connections wait for the end of a move."""
        names = {one.held for one in self.routes.volume_sets.values() if one.held}
        services = self.routes.services.values() if names else ()
        return frozenset(one.id for one in services if one.name in names)

    @cached_property
    def all_are_wired(self) -> bool:
        """Return whether every node needs the overlay's devices, and so must answer pings.

        Without networks and published ports, only primaries and standbys of volumes have them.
        """
        return bool(self.routes.networks) or any(x.ports for x in self.routes.services.values())

    def in_network(self, service_id: ServiceId, network: Network) -> list[TaskEndpoint]:
        """Return the service's endpoints that have an address in the network."""
        return [one for one in self.endpoints.get(service_id, ()) if network.name in one.addresses]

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
