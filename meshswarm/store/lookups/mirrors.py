"""Answer questions about mirrored volume groups, and about the nodes that can keep them."""

from meshswarm.model.node import Node
from meshswarm.model.volume_group import TakeoverKind, VolumeGroup


def can_mirror(node: Node) -> bool:
    """Return whether the node has all that a mirrored group needs on its own host."""
    pool = node.description.volume_pool
    return pool is not None and pool.mirror_obstacle == ""


def can_link(node: Node, other: Node) -> bool:
    """Return whether the overlay can carry the mirror's link between two nodes."""
    return (
        node.is_wired
        and other.is_wired
        and not node.description.wire.refuses(other.description.wire)
    )


def refuses_epoch(row: VolumeGroup) -> bool:
    """Return whether the standbys must refuse the primary, so that it can confirm no more writes.

    A planned takeover first lets the primary finish its writes. A writer outside the cluster is
    stopped only with a user's consent.
    """
    if (takeover := row.takeover) is None or takeover.kind is TakeoverKind.RESTORE:
        return False
    if takeover.kind is TakeoverKind.PLANNED:
        return bool(takeover.snapshot)
    return takeover.is_accepted or not takeover.was_unused


def may_go_alone(row: VolumeGroup) -> bool:
    """Return whether the primary may stop waiting for a standby without the log's word.

    Docker Compose may use a group that has no service, also while no node runs. The standbys of
    such a group are not known to have every synced write.
    """
    return not row.services
