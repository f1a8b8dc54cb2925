"""Put nodes and times into words."""

from datetime import UTC, datetime
from enum import StrEnum

from meshswarm.ids import NodeId
from meshswarm.model.node import SHUTTING_DOWN, UNHEALTHY, Node, NodeState
from meshswarm.store.view import View


class Tone(StrEnum):
    """The colour and the glyph of a state. The values are classes of the style sheet."""

    DOWN = "down"
    WARN = "warn"
    MOVE = "move"
    OK = "ok"
    OFF = "off"


def node_name(view: View, node_id: NodeId | None) -> str | None:
    """Return the node's name, or its id if the view does not have the node."""
    node = view.nodes.get(node_id) if node_id is not None else None
    return node.name if node is not None else node_id


def is_restarting(node: Node) -> bool:
    """Return whether the node announced a restart, and may still return in time."""
    return node.restart_ms > 0 and node.state is not NodeState.DOWN


def state_in_words(node: Node) -> str:
    """Return the node's state, or that it is unhealthy, restarts or shuts down."""
    if node.is_shutting_down and node.state is not NodeState.DOWN:
        return "shut down" if node.restart_ms else SHUTTING_DOWN
    if node.why_unhealthy and node.state is NodeState.READY and not node.restart_ms:
        return UNHEALTHY
    return "restarting" if is_restarting(node) else node.state.value


def instant(at_ms: int) -> str | None:
    """Return a time as ISO 8601 in UTC, or None for 0, which means "never"."""
    if at_ms == 0:
        return None
    at = datetime.fromtimestamp(at_ms / 1000, UTC)
    return at.isoformat(timespec="milliseconds").replace("+00:00", "Z")
