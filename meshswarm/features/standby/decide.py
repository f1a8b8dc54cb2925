"""Decide which snapshots a node fetches and keeps, and what a standby reports. Pure functions."""

from collections.abc import Collection, Mapping, Set

from meshswarm.features.standby.mirror.interface import MirrorRole, MirrorStatus, Roles
from meshswarm.ids import NodeId
from meshswarm.model.standby import KEPT_PREFIX, CopyState, TakeoverKind, VolumeGroup, order_of
from meshswarm.model.standby_messages import Listing

UNANSWERED_MS = 10_000
"""If its primary does not answer, a copy is behind after this time at the latest."""

FROZEN_MS = 22_000
"""How long a standby waits for a silent primary that systemd is expected to restart."""


def newest_copy(row: VolumeGroup, snapshots: Collection[str]) -> str:
    """Return the newest of these snapshots from which tasks could start; "" if there is none."""
    return max(filter(row.can_start_from, snapshots), key=order_of, default="")


def state_of(row: VolumeGroup, snapshots: Collection[str], lag_ms: int) -> CopyState:
    """Return the state of a copy that had all writes `lag_ms` ago."""
    if not newest_copy(row, snapshots):
        return CopyState.COPYING
    return CopyState.BEHIND if lag_ms > row.policy.behind_ms else CopyState.WHOLE


def to_fetch(row: VolumeGroup, listing: Listing, snapshots: Set[str]) -> list[str]:
    """Return the snapshots that a standby lacks: the newest, since it protects the data, and then
    the kept ones."""
    kept = (snapshot.name for snapshot in reversed(row.kept) if snapshot.name in listing.snapshots)
    return [name for name in (listing.newest, *kept) if name not in snapshots]


def parent_for(listing: Listing, snapshots: Set[str]) -> str | None:
    """Return the snapshot of both nodes to which the difference is probably the smallest."""
    return max(snapshots & set(listing.snapshots), key=_closeness, default=None)


def _closeness(snapshot: str) -> tuple[tuple[int, int, int], int, str]:
    return order_of(snapshot), len(snapshot), snapshot


def superfluous(row: VolumeGroup, snapshots: Set[str], needed: Set[str]) -> list[str]:
    """Return the snapshots that a node can delete. It keeps its newest one and those `needed`."""
    kept = {*(snapshot.name for snapshot in row.kept), *needed}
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


def bytes_to_run(used_bytes: int) -> int:
    """Return the free space that tasks need to start from a copy in a pool with this much data.

    The snapshot keeps its blocks, so all that a database rewrites in its recovery takes new space.
    """
    return min(used_bytes // 3, 2 << 30)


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
