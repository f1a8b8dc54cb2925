"""Find the cluster's pool of addresses for networks that span hosts."""

from collections.abc import Sequence

from meshswarm.model.network import NetworkUse
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import Service
from meshswarm.store.view import View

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
