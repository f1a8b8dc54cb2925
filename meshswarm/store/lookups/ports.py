"""Find the services that need the same port of a node."""

from collections.abc import Iterable, Iterator

from attrs import evolve

from meshswarm.model.network import Port, Protocol
from meshswarm.model.service import ServiceSpec, TaskSpec

_ANY_ADDRESS = {"", "0.0.0.0", "::"}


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
