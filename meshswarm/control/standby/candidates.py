"""Find the nodes that could own a volume group, and those to which it is about to move."""

from collections.abc import Callable, Iterator

from meshswarm.control.scheduling.filters import offers_runtime, suits
from meshswarm.control.scheduling.loads import Load
from meshswarm.ids import NodeId
from meshswarm.model.node import Availability, Node, NodeRole, NodeState
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume_group import CopyState, Standby, VolumeGroup
from meshswarm.store.lookups.mirrors import can_link
from meshswarm.store.lookups.streams import streamed, why_no_groups
from meshswarm.store.lookups.volume_groups import can_start_groups, members_of, why_cannot_start
from meshswarm.store.view import View

STALL_MS = 120_000
"""How long a planned takeover may keep tasks stopped, beyond their grace period."""

WAY_OUT_MS = 300_000
"""How long a group that was crowded out claims another node, at least from that node's return."""


def can_run(members: list[ServiceSpec], *, streams: bool = False) -> Callable[[Node], bool]:
    """Return a function that tells whether a node could own a volume group of these services."""
    checks = [check for spec in members if (check := suits(spec.task)) is not None]
    streams |= bool(streamed(members))
    return lambda node: (
        not why_no_groups(node, streams=streams)
        and all(check(node) for check in checks)
        and all(offers_runtime(node, spec.task, Load(), "") is None for spec in members)
    )


def can_own(view: View, row: VolumeGroup) -> Callable[[Node], bool]:
    """Return a function that tells whether a node could own this volume group.

    No node can get the data of a group that is not converted.
    """
    fits = can_run(members_of(view, row), streams=row.policy.streams)
    primary = view.nodes.get(row.primary)

    def gets_copy(node: Node) -> bool:
        if primary is None or primary.id == node.id:
            return True
        if row.mirror is not None:
            return can_link(node, primary)
        # PostgreSQL's files differ between architectures.
        is_alike = node.description.arch == primary.description.arch
        return is_alike and node.is_wired >= primary.is_wired

    return lambda node: not row.is_unconverted and fits(node) and gets_copy(node)


def possible_copies(view: View, row: VolumeGroup) -> int:
    """Return how many of the copies that the group asks for the cluster's nodes could keep."""
    others = (node for node in view.nodes.values() if node.id != row.primary)
    return min(row.policy.copies, sum(map(can_own(view, row), others)))


def is_open(node: Node) -> bool:
    """Return whether the node takes new work."""
    is_active = node.availability is Availability.ACTIVE and not node.is_shutting_down
    return node.state is NodeState.READY and is_active and not node.is_unhealthy_for_groups


def is_only_manager(view: View, node: Node) -> bool:
    """Return whether the cluster has no leader while this node is off."""
    return [node.id] == [
        other.id for other in view.nodes.values() if other.role is NodeRole.MANAGER
    ]


def takers_of(view: View, row: VolumeGroup) -> list[Standby]:
    """Return the standbys that have a complete copy, and could start its tasks."""
    complete = (standby for standby in row.standbys if standby.state is not CopyState.COPYING)
    return [standby for standby in complete if can_start_groups(view, standby.node_id)]


def next_primaries(view: View, row: VolumeGroup) -> list[NodeId]:
    """Return the nodes to which the volume group is moving, the likeliest first."""
    if target := (row.takeover.target if row.takeover else row.moves_to):
        return [target] if can_start_groups(view, target) else []
    takers = (taker.node_id for taker in takers_of(view, row)) if row.takeover else ()
    return sorted(
        takers, key=lambda x: (x not in row.synchronous, bool(why_cannot_start(view, row, x)))
    )


def ways_out(view: View, row: VolumeGroup, since_ms: int) -> Iterator[tuple[NodeId, int]]:
    """Yield where a group may soon move that cannot start since `since_ms`, and until when."""
    has_failed = row.failure and row.failed_ms >= since_ms
    if row.takeover or not row.is_ready or row.obstacle or has_failed:
        return
    is_able = can_own(view, row)
    for node in sorted(view.sorted_nodes(), key=lambda node: row.standby(node.id) is None):
        until_ms = max(since_ms, node.since_ms) + WAY_OUT_MS
        can_start = is_open(node) and is_able(node) and not why_cannot_start(view, row, node.id)
        if view.clock_ms < until_ms and can_start and _gets_copy(row, node):
            yield node.id, until_ms


def _gets_copy(row: VolumeGroup, node: Node) -> bool:
    """Return whether the node has, or can get, the group's data while none of its tasks runs."""
    if row.policy.streams:
        return node.id == row.stream.sync
    if (standby := row.standby(node.id)) is not None:
        return not standby.obstacle
    return node.id != row.primary and not node.description.low_volume_pool
