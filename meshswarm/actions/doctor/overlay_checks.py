"""Judge the overlay between the nodes, and the ports that services publish. Pure."""

from collections.abc import Iterator, Sequence

from meshswarm.actions.checks.network_warnings import port_warnings
from meshswarm.actions.checks.overlay_status import ENCRYPTING, Overlay
from meshswarm.actions.doctor.finding import Finding, error, ok, warning
from meshswarm.formats.wording import count, listed
from meshswarm.model.network import Network
from meshswarm.model.node import Node
from meshswarm.model.service import Service
from meshswarm.store.view import View, build_view

MANUAL = "meshswarm help networks"

MOST_NAMED = 10


def check_overlay(nodes: Sequence[Node], networks: Sequence[Network]) -> Iterator[Finding]:
    """Yield a warning for each node outside the overlay, and an error for each present problem.

    An overlay without these gets a warning if traffic between its nodes is plain text.
    """
    overlay = Overlay(build_view(View(), nodes=nodes, networks=networks))
    troubles = [(node, one) for node in nodes for one in overlay.troubles(node)]
    for node, trouble in troubles:
        finding = error if trouble in node.description.wire.problems else warning
        yield finding("overlay", f"{node.name}: {trouble}", node.name, MANUAL)
    if troubles or not overlay.wired:
        return
    plain = [node.name for node in overlay.wired if not node.description.wire.public_key]
    if plain and len(overlay.wired) > 1:
        what = f"the traffic of tasks to and from {listed(plain, most=MOST_NAMED)} is plain text"
        yield warning("overlay", f"{what}: {ENCRYPTING}", hint=MANUAL)
    else:
        joined = count(len(overlay.wired), "node")
        yield ok("overlay", f"the overlay has {joined}; its traffic is {overlay.transport.value}")


def check_published_ports(services: Sequence[Service]) -> Iterator[Finding]:
    """Yield a warning for each published port that does not lead to its service on every node."""
    view = build_view(View(), services=services)
    for said in port_warnings(view, (service.spec for service in view.sorted_services())):
        yield warning("ports", said, hint=MANUAL)
