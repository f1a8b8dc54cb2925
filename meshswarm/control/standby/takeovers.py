"""Decide when a standby takes a volume set over.

*Invariant:* a lost owner is replaced only when both sources of its lease have run dry. The leader
has not heard it for longer than the lease, and the new owner has stopped promising for as long, or
it would not have made its offer.
"""

from collections.abc import Mapping

from meshswarm.control.nodes.liveness import FENCE_SLACK_MS, Liveness, LivenessPolicy
from meshswarm.control.nodes.lost_tasks import CLOCKS_APART
from meshswarm.control.pass_state import PassState
from meshswarm.control.standby.shapes import stop_tasks
from meshswarm.control.standby.standbys import can_run, is_open
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.formats.wording import span
from meshswarm.ids import NodeId
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.volume_set import (
    LEASE_S,
    CopyState,
    Offer,
    Takeover,
    TakeoverKind,
    VolumeSet,
    order_of,
)
from meshswarm.store.lookups.volume_sets import members_of
from meshswarm.store.lookups.volume_transfers import (
    is_being_restored,
    name_of,
    tasks_beside,
    tasks_using,
)
from meshswarm.store.topics.volume_sets import (
    BeginTakeover,
    CancelTakeover,
    NoteStopped,
    SwitchOwner,
)
from meshswarm.store.view import View

STALL_MS = 120_000
"""How long a planned takeover may keep tasks stopped, beyond their grace period."""

PAUSE_MS = 300_000
"""The time after a failed takeover before the leader stops the tasks for another one."""

OFFERS_MS = 20_000
"""How long a takeover whose loss a user has accepted waits for the offers of newer copies."""

KERNEL_SLACK_MS = 500
"""How much later than its lease the kernel may cut off a task."""

_UP = (NodeState.READY, NodeState.UNSTABLE)


def sets_rest(state: PassState) -> bool:
    """Return whether a pass can skip the sets: no row has changed, and none waits for a time."""
    view = state.view
    if not state.is_quiet:
        return False
    is_timed = any(row.takeover or row.failure for row in view.volume_sets.values())
    return not is_timed and all(node.state is not NodeState.DOWN for node in view.nodes.values())


def drive_takeovers(
    state: PassState, silent_ms: Mapping[NodeId, int], liveness: Liveness, policy: LivenessPolicy
) -> None:
    """Take the next steps for each set. `silent_ms` has the nodes that are down."""
    for set_id in sorted(state.view.volume_sets):
        before = None
        while (row := state.view.volume_sets[set_id]) is not before and not row.is_ended:
            before = row
            if is_lost(state.view, row.owner):
                _replace_owner(state, row, silent_ms.get(row.owner, 0), liveness, policy)
            elif row.takeover is None:
                _plan(state, row)
            elif row.is_lost:
                state.do(CancelTakeover(id=row.id, takeover=row.takeover.number))
            else:
                _hand_over(state, row, row.takeover)


# --- a lost owner -------------------------------------------------------------------------------


def patience_ms(view: View, row: VolumeSet, policy: LivenessPolicy) -> int:
    """Return how long the owner must be silent before a standby takes over."""
    lease_ms, owner = round(1_000 * LEASE_S), view.nodes.get(row.owner)
    # No process has to end in time, since the kernel cuts the tasks off.
    margin_ms = max(0, policy.fence_ms - FENCE_SLACK_MS) + KERNEL_SLACK_MS
    fenced_ms = lease_ms + (owner.restart_ms if owner else 0)
    asked_ms = (round(1_000 * (one.task.lost_after_s or 0)) for one in members_of(view, row))
    return max(fenced_ms + fenced_ms // CLOCKS_APART + margin_ms, policy.down_ms, *asked_ms)


def _replace_owner(
    state: PassState, row: VolumeSet, silent_ms: int, liveness: Liveness, policy: LivenessPolicy
) -> None:
    takeover = row.takeover
    if takeover is None or not row.is_lost:
        last_seen_ms = state.now_ms - silent_ms
        state.do(BeginTakeover(id=row.id, kind=TakeoverKind.LOST, last_seen_ms=last_seen_ms))
        return
    if row.owner not in state.view.nodes:
        silent_ms = state.now_ms - takeover.began_ms
    # An earlier leader may have answered the owner later than this manager knows.
    left_ms = patience_ms(state.view, row, policy) - min(silent_ms, liveness.leading_ms)
    if left_ms > 0:
        state.wake(state.now_ms + left_ms)
        return
    if (best := best_offer(state.view, row)) is None:
        return
    is_awaited, until_ms = _is_awaited(state.view, row), takeover.began_ms + OFFERS_MS
    if is_awaited and takeover.is_accepted and state.now_ms < until_ms:
        state.wake(until_ms)
    elif takeover.is_accepted or (is_bearable(row, best[1]) and not is_awaited):
        state.do(SwitchOwner(id=row.id, takeover=takeover.number, node_id=best[0]))


def best_offer(view: View, row: VolumeSet) -> tuple[NodeId, Offer] | None:
    """Return the standby with the newest copy among those that are up and have made an offer."""
    offers = [(one.node_id, one.offer) for one in row.standbys if one.offer is not None]
    up = [(node_id, offer) for node_id, offer in offers if _is_up(view, node_id)]
    return max(
        up,
        key=lambda one: (order_of(one[1].snapshot)[:2], is_bearable(row, one[1]), one[0]),
        default=None,
    )


def is_bearable(row: VolumeSet, offer: Offer) -> bool:
    """Return whether the offer may take over without a user's word."""
    return offer.lacks_ms is not None and offer.lacks_ms <= 1_000 * row.policy.max_loss_s


def _is_awaited(view: View, row: VolumeSet) -> bool:
    """Return whether a standby that is not down may still offer a newer copy."""
    return any(
        one.offer is None or not _is_up(view, one.node_id)
        for one in row.standbys
        if one.state is not CopyState.COPYING and not is_lost(view, one.node_id)
    )


def _is_up(view: View, node_id: NodeId) -> bool:
    return node_id in view.nodes and view.nodes[node_id].state in _UP


# --- planned takeovers --------------------------------------------------------------------------


def _plan(state: PassState, row: VolumeSet) -> None:
    """Begin a takeover if the set must leave its owner, and a standby is close enough to it."""
    view = state.view
    owner = view.nodes[row.owner]
    if row.moves_to is None and not _must_leave(view, row, owner):
        return
    if row.moves_to is not None and is_lost(view, row.moves_to):
        message = f"{name_of(view, row.moves_to)} went down"
        state.do(CancelTakeover(id=row.id, takeover=0, message=message))
        return
    if row.failure and not owner.is_shutting_down and state.now_ms < row.failed_ms + PAUSE_MS:
        state.wake(row.failed_ms + PAUSE_MS)
        return
    if owner.state in _UP and (target := target_of(view, row)) is not None:
        state.do(BeginTakeover(id=row.id, kind=TakeoverKind.PLANNED, target=target))


def target_of(view: View, row: VolumeSet) -> NodeId | None:
    """Return the standby to which the set can move now. Jobs and restores finish first."""
    users = tasks_using(view, row.owner, row.volumes)
    has_job = any(task.service_id in view.runs for task in users)
    if not row.is_ready or has_job or is_being_restored(view, row):
        return None
    is_able = can_run(members_of(view, row))
    whole = (view.nodes.get(one.node_id) for one in row.standbys if one.state is CopyState.WHOLE)
    able = (node.id for node in whole if node and is_open(node) and is_able(node))
    return next((node_id for node_id in able if row.moves_to in (None, node_id)), None)


def _must_leave(view: View, row: VolumeSet, owner: Node) -> bool:
    if owner.availability is Availability.DRAIN or owner.is_shutting_down:
        return True
    is_judged = owner.description.keeps_sets and bool(owner.description.runtimes)
    return is_judged and not can_run(members_of(view, row))(owner)


def _hand_over(state: PassState, row: VolumeSet, takeover: Takeover) -> None:
    """Stop the tasks, and switch once the target has everything."""
    view, target = state.view, takeover.target
    assert target is not None, "only the takeover from a lost owner has no target"
    grace_s = max((one.task.stop_grace_period_s for one in members_of(view, row)), default=0)
    allowed_ms = STALL_MS + round(1_000 * grace_s)
    standby = row.standby(target)
    if is_lost(view, target) or state.now_ms >= takeover.began_ms + allowed_ms:
        why = row.obstacle or (standby.obstacle if standby else "")
        message = f"it did not end within {span(allowed_ms)}{why and f': {why}'}"
        message = f"{name_of(view, target)} went down" if is_lost(view, target) else message
        state.do(CancelTakeover(id=row.id, takeover=takeover.number, message=message))
        return
    state.wake(takeover.began_ms + allowed_ms)
    is_move = takeover.kind is TakeoverKind.PLANNED
    if tasks := tasks_beside(view, row.owner, row.volumes, with_anchors=is_move):
        stop_tasks(state, tasks)
    elif not is_move or (standby is not None and standby.offer is not None):
        state.do(SwitchOwner(id=row.id, takeover=takeover.number, node_id=target))
    elif not takeover.is_stopped:
        state.do(NoteStopped(id=row.id, takeover=takeover.number))
