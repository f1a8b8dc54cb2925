"""Find the published ports that do not lead to their service on every node."""

from collections.abc import Iterable

from meshswarm.control.scheduling.loads import needed_ports
from meshswarm.formats.wording import listed
from meshswarm.model.service import ServiceSpec
from meshswarm.store.lookups.ports import open_ports
from meshswarm.store.view import View

MOST_PORTS = 5
"""The number of ports that a sentence names."""


def port_troubles(
    view: View, specs: Iterable[ServiceSpec]
) -> dict[frozenset[str], tuple[str, str]]:
    """Return a sentence and its cure, by the names of the services that it concerns.

    A service's ports may be closed. Or another service needs one of them, while one of the two
    wants that port on every node. Two jobs take turns.
    """
    found: dict[frozenset[str], tuple[str, str]] = {}
    present = (service.spec for service in view.sorted_services() if service.spec.task.ports)
    others = [(spec, needed_ports(spec.task)) for spec in present]
    for spec in specs:
        if spec.task.ports and not open_ports(spec.task):
            said = f"{spec.name} publishes no port, since all its networks are `internal`"
            found[frozenset([spec.name])] = said, "add another one"
        needed = needed_ports(spec.task)
        for other, taken in others if needed else ():
            both = needed & taken
            if not both or other.name == spec.name or (spec.mode.is_job and other.mode.is_job):
                continue
            ports = {
                f"{port.published}/{port.protocol.value}"
                for port in (*spec.task.ports, *other.task.ports)
                if port.is_ingress and (port.published, port.protocol) in both
            }
            if ports:
                names = frozenset((spec.name, other.name))
                found[names] = (
                    f"{listed(sorted(names))} both use {listed(sorted(ports), most=MOST_PORTS)}",
                    "they never share a node, and each node answers for only one of them. Give one "
                    "of them another port, or both `mode: host`, and deploy again",
                )
    return found
