"""Define the controllers' commands about networks across hosts."""

from attrs import frozen

from meshswarm.ids import NodeId
from meshswarm.model.network import Network


@frozen(kw_only=True)
class NumberNode:
    """Give a node the number from which its addresses follow; 0 takes the number away."""

    node_id: NodeId
    number: int


@frozen(kw_only=True)
class PutNetwork:
    """Create a network, or change its services or settings."""

    network: Network


@frozen(kw_only=True)
class ForgetNetwork:
    """Delete a network in which no task has an address."""

    name: str


NetworkCommand = ForgetNetwork | NumberNode | PutNetwork
