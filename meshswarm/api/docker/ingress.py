"""Show published ports as Swarm's network `ingress`. Pure.

No container is in this network, since each node forwards published ports by itself. Prometheus
joins an address in it with a published port, so the addresses are those of nodes.
"""

import json
from functools import cached_property

from attrs import evolve

from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.node_json import address_of
from meshswarm.api.docker.replies import encoded
from meshswarm.api.docker.swarm_networks import INGRESS, SwarmNetwork, ingress_network
from meshswarm.entry.services import labels_of
from meshswarm.errors import Invalid
from meshswarm.model.network import Port
from meshswarm.model.node import Node, NodeRole
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.network.endpoints import carries_traffic
from meshswarm.store.lookups.docker_swarm import swarm_of
from meshswarm.store.lookups.ports import open_ports
from meshswarm.store.topics.docker_swarm import PutDockerSwarm
from meshswarm.store.view import View


class Ingress:
    """The addresses of services and tasks in the ingress network of one view."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._addresses: dict[str, str] = {}

    @cached_property
    def network(self) -> SwarmNetwork | None:
        """The network; None after its removal."""
        return ingress_network(self._view)

    def has(self, service: ServiceSpec, task: TaskSpec) -> bool:
        """Return whether the service's tasks with this spec are shown in the network."""
        return bool(_ports(task) and self.network and not misleads_traefik(service, task))

    def virtual_address(self, service: ServiceSpec) -> str:
        """Return the address of a node that answers on the service's ports; empty if none does."""
        ports = _ports(service.task)
        return next((self.address(node) for node in self._nodes if _listens(node, ports)), "")

    def address(self, node: Node) -> str:
        """Return the node's address with a prefix length; empty if it is unknown."""
        if node.id not in self._addresses:
            host = address_of(node)
            length = 128 if ":" in host else 32
            self._addresses[node.id] = "" if host == "0.0.0.0" else f"{host}/{length}"
        return self._addresses[node.id]

    @cached_property
    def _nodes(self) -> list[Node]:
        """The working nodes. Managers come first, because they come and go least often."""
        nodes = (node for node in self._view.nodes.values() if carries_traffic(node))
        known = filter(self.address, nodes)
        return sorted(known, key=lambda node: (node.role is not NodeRole.MANAGER, node.name))


def _ports(task: TaskSpec) -> list[Port]:
    return [port for port in open_ports(task) if port.is_ingress]


def _listens(node: Node, ports: list[Port]) -> bool:
    wire = node.description.wire
    return not any(wire.port_problem(port.published, port.protocol) for port in ports)


def misleads_traefik(service: ServiceSpec, task: TaskSpec) -> bool:
    """Return whether Traefik must not see a node's address for this service.

    Traefik joins any one of a task's addresses with the port in the labels. On a node, that port
    may be closed, or be Traefik's own. And an address in another network leads to the task itself.
    """
    labelled = labels_of(service)
    labels = labelled.labels if labelled else ()
    named = {text for key, text in labels if key.endswith(".loadbalancer.server.port")}
    published = {str(port.published) for port in _ports(task)}
    return bool(named) and (bool(task.networks) or not named <= published)


def is_ingress_removed(view: View) -> bool:
    """Return whether a client has removed the ingress network, and has created no other one."""
    return json.loads(swarm_of(view).posted).get(INGRESS, {}) is None


def replacement(view: View, posted: Json | None) -> PutDockerSwarm:
    """Return the command that gives the swarm this ingress network, or none."""
    if posted is None:
        for service in view.sorted_services():
            if _ports(service.spec.task):
                raise Invalid(
                    f"ingress network cannot be removed because service {service.spec.name} "
                    "depends on it"
                )
    row = swarm_of(view)
    settings = json.loads(row.posted) | {INGRESS: posted}
    return PutDockerSwarm(swarm=evolve(row, posted=encoded(settings)))
