"""Define the conditions of a host that is up: the symptoms it reports, and the leader's verdict."""

from enum import Enum

from attrs import frozen

from meshswarm.formats.codec import stored_as
from meshswarm.ids import NodeId


@stored_as("AilmentKind")
class ConditionKind(Enum):
    """The part of a host that does not work."""

    ENGINE = "engine"
    DISK = "disk"
    OVERLAY = "overlay"
    """Most other nodes get no answer from it over the overlay, although the mesh works."""
    LINK = "link"
    """It loses many packets to most other nodes."""
    POOL = "pool"
    """The volume pool is full, hangs or lacks a volume group. It may still give a last snapshot."""
    BROKEN_POOL = "broken_pool"
    """The volume pool takes no writes, so it gives no last snapshot."""
    STOPPING = "stopping"
    """The node is being stopped, and nobody has asked for its next start."""

    @property
    def harms_all_tasks(self) -> bool:
        """Return whether tasks without a volume group suffer too."""
        return self not in (ConditionKind.POOL, ConditionKind.BROKEN_POOL, ConditionKind.STOPPING)


@stored_as("Ailment")
@frozen
class NodeCondition:
    """One reason why a node cannot serve its tasks."""

    kind: ConditionKind
    message: str
    """A clause about the node, such as "its engine does not answer"."""
    is_shared: bool = False
    """Whether all nodes that are up have a condition of this kind, so that moving cannot help."""


@stored_as(conditions="ailments")
@frozen(kw_only=True)
class Symptoms:
    """A node's own observations. It reports only those that have lasted for some seconds."""

    conditions: tuple[NodeCondition, ...] = ()
    unreached: tuple[NodeId, ...] = ()
    """The nodes that do not answer its pings over the overlay."""
    lossy: tuple[NodeId, ...] = ()
    """The nodes that answer only some of them."""
