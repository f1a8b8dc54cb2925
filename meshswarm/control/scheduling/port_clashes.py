"""Decide whether a task's ports are free on a node.

The tasks of one service share its ingress ports. Every other use of a port excludes all others.
"""

from meshswarm.control.scheduling.loads import Load, fixed_ports
from meshswarm.model.network import Port
from meshswarm.model.service import TaskSpec

ANY_ADDRESS = ("", "0.0.0.0", "::")


def taken_port(spec: TaskSpec, load: Load, name: str) -> Port | None:
    """Return a port that the named service needs and cannot have beside the load, if any."""
    if not (load.ports or load.ingress):
        return None
    shared = {(number, protocol) for number, protocol, _ in load.ingress}
    foreign = {(number, protocol) for number, protocol, owner in load.ingress if owner != name}
    ingress = [port for port in spec.ports if port.is_ingress]
    for wanted, closed in ((fixed_ports(spec), shared), (ingress, foreign)):
        for port in wanted:
            is_closed = (port.published, port.protocol) in closed
            if is_closed or any(_clash(port, taken) for taken in load.ports):
                return port
    return None


def _clash(one: Port, other: Port) -> bool:
    """Return whether the two ports cannot be published on one node."""
    return (
        one.published == other.published
        and one.protocol is other.protocol
        and (
            one.host_ip == other.host_ip
            or one.host_ip in ANY_ADDRESS
            or other.host_ip in ANY_ADDRESS
        )
    )
