"""Define the calls with which a client lets a node send packets to other nodes."""

from attrs import frozen

from meshswarm.ids import NodeId

METHOD = "overlay.try"

ROUND_TRIPS = "overlay.round_trips"
"""Takes a list of node ids, and returns the milliseconds of a round trip to each that answers."""

HOLD_S = 10.0
"""How long a node keeps its devices after the call, so that the other nodes can reach it."""


@frozen(kw_only=True)
class Tried:
    """The answer to `METHOD`."""

    answered: tuple[NodeId, ...] = ()
    """The nodes that have answered a ping over the overlay during the call."""
    in_full: tuple[NodeId, ...] | None = None
    """The nodes that have also answered a ping of the overlay's MTU."""
    problems: tuple[str, ...] = ()
    """Sentences about what does not work on the node's own host."""
