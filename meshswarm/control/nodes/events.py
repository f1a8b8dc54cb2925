"""Record events of nodes and leaders for `meshswarm events`."""

from collections.abc import Iterator, Sequence

from meshswarm.ids import NodeId, Term
from meshswarm.model.disk_use import DISK_LOW, DISK_OK
from meshswarm.model.node import UNHEALTHY_EVENT, WELL, Node, NodeState
from meshswarm.store.commands import SetNodeState, Simple
from meshswarm.store.topics.nodes import RecordNodeEvent
from meshswarm.store.view import View

LEADER = "leader"
"""The event of a manager that became the leader."""

FORGOT = "forgot"
"""The event of a leader that forgot a dead worker."""

RESTARTING = "restarting"
"""The event of a node that announced a restart and went silent."""

SHUT_DOWN = "shut down"
"""The event of a node that has ended because its host shuts down."""


def node_events(view: View, commands: Sequence[Simple]) -> Iterator[RecordNodeEvent]:
    """Yield an event for each change of a node's state that is worth recording.

    Short silences are left out: they are common on a busy network.
    """
    for command in commands:
        node = view.nodes.get(command.node_id) if isinstance(command, SetNodeState) else None
        if node is None or not isinstance(command, SetNodeState) or command.state is node.state:
            continue
        event = _event(node, command.state)
        if event:
            yield RecordNodeEvent(node_id=node.id, event=event, message=command.message)


def _event(node: Node, state: NodeState) -> str:
    """Return the event's name for the node's new state; empty if it is not worth recording."""
    if state is NodeState.SUSPECT:
        return (SHUT_DOWN if node.is_shutting_down else RESTARTING) if node.restart_ms else ""
    names = (event.event for event in reversed(node.events))
    last = next(
        (name for name in names if name not in (DISK_LOW, DISK_OK, UNHEALTHY_EVENT, WELL)), ""
    )
    is_back = node.state is NodeState.DOWN or last in (RESTARTING, SHUT_DOWN)
    return state.value if state is not NodeState.READY or is_back else ""


def forgets(leader: NodeId, gone: Node, after_ms: int) -> RecordNodeEvent:
    """Return the event of the leader that forgets this node, whose own events go with it."""
    hours, seconds = after_ms / 3_600_000, after_ms / 1_000
    time = f"{hours:.3g} h" if hours >= 1 else f"{seconds:g} s"
    message = f"worker {gone.name}, which was down for {time}"
    return RecordNodeEvent(node_id=leader, event=FORGOT, message=message)


def leads(node_id: NodeId, term: Term) -> RecordNodeEvent:
    """Return the event of a new leader."""
    return RecordNodeEvent(node_id=node_id, event=LEADER, message=f"it has led since term {term}")
