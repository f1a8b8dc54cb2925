"""Judge the overlay between the nodes. Pure."""

from collections.abc import Iterator, Sequence

from meshswarm.cli.doctor.finding import Finding, error, ok, warning
from meshswarm.cli.messages import count
from meshswarm.cli.overlay_status import Overlay
from meshswarm.model.network import Network
from meshswarm.model.node import Node
from meshswarm.store.view import View, build_view

MANUAL = "meshswarm help networks"


def check_overlay(nodes: Sequence[Node], networks: Sequence[Network]) -> Iterator[Finding]:
    """Yield a warning for each node outside the overlay, and an error for each present problem."""
    overlay = Overlay(build_view(View(), nodes=nodes, networks=networks))
    troubles = [(node, one) for node in nodes for one in overlay.troubles(node)]
    for node, trouble in troubles:
        finding = error if trouble in node.description.wire.problems else warning
        yield finding("overlay", f"{node.name}: {trouble}", node.name, MANUAL)
    if overlay.wired and not troubles:
        joined = count(len(overlay.wired), "node")
        yield ok("overlay", f"the overlay has {joined}; its traffic is {overlay.transport.value}")
