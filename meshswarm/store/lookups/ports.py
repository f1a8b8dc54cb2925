"""Look up the pool of addresses, and the ports that services need or leave unpublished."""

from collections.abc import Iterable, Iterator, Sequence

from attrs import evolve

from meshswarm.model.databases import program_of
from meshswarm.model.network import NetworkUse, Port, Protocol
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import Service, ServiceSpec, TaskSpec
from meshswarm.store.view import View

_ANY_ADDRESS = {"", "0.0.0.0", "::"}

_DATABASE_PORTS = {1433, 3306, 5432, 6379, 6432, 9200, 11211, 27017}
"""SQL Server, MySQL, PostgreSQL, Redis, PgBouncer, Elasticsearch, memcached and MongoDB."""


def ports_of(task: TaskSpec) -> Iterator[Port]:
    """Yield the fixed ports that the task publishes, and those on which its process listens."""
    for port in task.ports:
        if port.published:
            yield port
        if (own := task.host_port(port)) not in (0, port.published):
            yield evolve(port, published=own, is_ingress=False)


class PortUsers:
    """Some services and jobs, by the ports that they need."""

    def __init__(self, specs: Iterable[ServiceSpec]) -> None:
        self._users: dict[tuple[int, Protocol], list[tuple[ServiceSpec, Port]]] = {}
        for spec in specs:
            for port in ports_of(spec.task):
                self._users.setdefault((port.published, port.protocol), []).append((spec, port))

    def of(self, port: Port) -> Iterator[tuple[ServiceSpec, Port]]:
        """Yield the specs with a port that cannot be on one node with this one, and that port."""
        for spec, taken in self._users.get((port.published, port.protocol), ()):
            if port.host_ip == taken.host_ip or _ANY_ADDRESS & {port.host_ip, taken.host_ip}:
                yield spec, taken


def open_ports(spec: TaskSpec) -> tuple[Port, ...]:
    """Return the published ports. As with Docker, a task with only internal networks has none."""
    return () if spec.networks and all(use.internal for use in spec.networks) else spec.ports


def is_database(task: TaskSpec) -> bool:
    """Return whether the image is a known database and nothing else.

    Mounts do not count, since an app may bring its own database. MQTT is for devices anywhere.
    """
    program = program_of(evolve(task, mounts=()))
    return program is not None and program.name != "Mosquitto"


def is_private(port: Port, *, of_database: bool) -> bool:
    """Return whether this port of every node is closed to the internet. `0.0.0.0` opens it."""
    return port.is_ingress and not port.host_ip and (of_database or port.target in _DATABASE_PORTS)


def private_ports(task: TaskSpec) -> list[Port]:
    """Return the task's published ports that are closed to the internet."""
    return [port for port in open_ports(task) if is_private(port, of_database=is_database(task))]


Users = Sequence[tuple[Service, NetworkUse]]
"""The services that use one network."""


def pool_of(view: View) -> str:
    """Return the cluster's pool of addresses; empty if no node can join networks across hosts.

    The pool stays while there are networks. Before that, the node with the smallest number decides.
    """
    for network in view.networks.values():
        return network.pool
    able = [node for node in view.nodes.values() if node.description.wire.is_usable]
    return min(able, key=_seniority).description.wire.pool if able else ""


def _seniority(node: Node) -> tuple[bool, bool, int, str]:
    return node.state is NodeState.DOWN, not node.number, node.number, node.name
