"""Define commands about nodes since release 0.2. They belong to `store.commands.Simple`."""

from attrs import frozen

from meshswarm.formats.codec import stored_as
from meshswarm.ids import NodeId
from meshswarm.model.node_condition import NodeCondition, Symptoms


@frozen(kw_only=True)
class ForgetNode:
    """Delete the row of a worker that is gone for good, and the rows of its tasks.

    Refused for managers, because they are voters. Also refused if the node is not down, or if a
    task waits for volumes on the node. A node that starts again registers anew.
    """

    node_id: NodeId
    keeps_results: bool = False
    """Keep the rows of tasks that must not run again, without a node."""


@frozen(kw_only=True)
class AnnounceRestart:
    """Record that a node's agent stops now and will be back within `restart_ms`.

    Refused if a newer process of the node has registered.
    """

    node_id: NodeId
    incarnation: int
    restart_ms: int


@frozen(kw_only=True)
class AnnounceShutdown:
    """Record that a node's host shuts down in order. That holds until the node registers again.

    Refused if a newer process of the node has registered.
    """

    node_id: NodeId
    incarnation: int


@frozen(kw_only=True)
class RecordNodeEvent:
    """Record what happened to a node, for `meshswarm events`."""

    node_id: NodeId
    event: str
    """A value of `model.node.NodeEvent.event`."""
    message: str = ""


@frozen(kw_only=True)
class ReportSymptoms:
    """Record what a node has observed. Refused if a newer process of the node has registered."""

    node_id: NodeId
    incarnation: int
    symptoms: Symptoms


@stored_as("SetAilments", conditions="ailments")
@frozen(kw_only=True)
class SetConditions:
    """Record the leader's verdict on a node's conditions."""

    node_id: NodeId
    conditions: tuple[NodeCondition, ...]


NodeCommand = (
    AnnounceRestart
    | AnnounceShutdown
    | ForgetNode
    | RecordNodeEvent
    | ReportSymptoms
    | SetConditions
)
