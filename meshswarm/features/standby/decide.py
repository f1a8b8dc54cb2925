"""Decide which snapshots a node keeps, and what a standby reports. Pure functions."""

from collections.abc import Collection, Mapping, Set

from meshswarm.features.standby.mirror.interface import MirrorRole, MirrorStatus, Roles
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import KEPT_PREFIX, CopyState, TakeoverKind, VolumeGroup, order_of


def newest_copy(row: VolumeGroup, snapshots: Collection[str]) -> str:
    """Return the newest of these snapshots from which tasks could start; "" if there is none."""
    return max(filter(row.can_start_from, snapshots), key=order_of, default="")


def superfluous(row: VolumeGroup, snapshots: Set[str]) -> list[str]:
    """Return the snapshots of the old pool that a node can delete.

    It keeps its newest one. After a downgrade, release 0.6 numbers its next snapshot from that.
    """
    kept = {snapshot.name for snapshot in row.kept}
    kept.add(row.base if row.started_epoch < row.epoch else "")
    kept.add(max(snapshots, key=order_of, default=""))
    kept.add(newest_copy(row, snapshots))
    kept.add(row.takeover.snapshot if row.takeover else "")
    return sorted(snapshots - kept)


def to_retain(row: VolumeGroup, snapshots: Collection[str]) -> dict[str, str]:
    """Return the labels of those snapshots that must become retained data before they are deleted.

    A group that ends with a lost primary may not have noted its snapshots, so all kept ones count.
    """
    labels = {snapshot.name: snapshot.label for snapshot in row.stranded}
    is_abandoned = row.is_ended and row.spare_epoch != row.epoch
    return {
        name: labels.get(name, "")
        for name in sorted(snapshots)
        if name in labels or (is_abandoned and name.startswith(KEPT_PREFIX))
    }


def is_ahead(row: VolumeGroup, epoch: int | None, snapshots: Collection[str]) -> bool:
    """Return whether a node has data of a later time than the cluster's state.

    That happens when the state is recovered from an old log or a backup.
    """
    regular = (snapshot for snapshot in snapshots if not snapshot.startswith(KEPT_PREFIX))
    return (epoch or 0) > row.epoch or any(order_of(name)[0] > row.revision for name in regular)


def unmeasured(row: VolumeGroup, me: NodeId) -> list[int]:
    """Return the lost epochs of this node whose data it has yet to report as retained."""
    lost = (
        switch for switch in row.history if switch.kind is TakeoverKind.LOST and switch.source == me
    )
    lost = (switch for switch in lost if row.mirror is None or switch.lost_ms != 0)
    return [switch.epoch for switch in lost if switch.epoch and not switch.is_measured]


def next_synchronous(roles: Roles, status: MirrorStatus) -> frozenset[NodeId] | None:
    """Return the synchronous standbys of a mirror's next round; None if this round goes on."""
    is_current = (status.epoch, status.round) == (roles.epoch, roles.round)
    if status.role is not MirrorRole.PRIMARY or not is_current or roles.is_taking_over:
        return None
    copies = status.copies.items()
    overdue = {node_id for node_id, copy in copies if copy.should_withdraw}
    staying = frozenset() if roles.may_go_alone else roles.synchronous - overdue
    named = staying.union(node_id for node_id, copy in copies if copy.is_in_sync)
    return named if overdue or named != roles.synchronous else None


def needs_takeover(row: VolumeGroup, me: NodeId) -> bool:
    """Return whether this node has lost data that a service needs, and that a standby has."""
    is_copied = any(standby.state is not CopyState.COPYING for standby in row.standbys)
    return row.primary == me and row.is_gone and bool(row.services) and is_copied


def without_standby(rows: Mapping[str, VolumeGroup], me: NodeId) -> set[str]:
    """Return the ids of this node's volume groups that no other node could take over."""
    return {key for key, row in rows.items() if row.primary == me and not row.standbys}


def with_first_standby(
    saved: Mapping[str, VolumeGroup], rows: Mapping[str, VolumeGroup], me: NodeId
) -> set[str]:
    """Return the ids of this node's volume groups that have standbys, but none saved yet."""
    known = {key for key, row in saved.items() if row.standbys}
    return {key for key, row in rows.items() if row.primary == me and row.standbys} - known
