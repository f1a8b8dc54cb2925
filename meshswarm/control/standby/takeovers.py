"""Decide when a standby takes a volume group over.

*Invariant:* a lost primary is replaced only when both sources of its lease have run dry. The leader
has not heard it for longer than the lease, and the new primary has stopped promising for as long,
or it would not have made its offer. A primary that is heard but unhealthy is replaced only after it
has reported that it has let its leases run out.
"""

from collections.abc import Mapping
from enum import Enum, auto
from functools import partial
from math import inf

from attrs import evolve

from meshswarm.control.nodes.liveness import ELECTION_MS, FENCE_SLACK_MS, Liveness, LivenessPolicy
from meshswarm.control.nodes.lost_tasks import CLOCKS_APART
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.priorities import turn_of
from meshswarm.control.standby.candidates import STALL_MS, takers_of
from meshswarm.control.standby.conversions import finish_conversion, plan_conversion
from meshswarm.control.standby.planned_moves import hand_over, is_unused, plan_move, switch_to
from meshswarm.control.standby.prospects import lack_of_capacity, without_capacity
from meshswarm.control.standby.shapes import stop_tasks
from meshswarm.control.standby.standbys import (
    ANSWERING,
    close_failback,
)
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.formats.text_codes import TOO_OLD
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import (
    Offer,
    Takeover,
    TakeoverKind,
    VolumeGroup,
    order_of,
)
from meshswarm.store.handlers.standby.takeovers import UNHEARD_MS
from meshswarm.store.lookups.group_prospects import doubt_of_fence
from meshswarm.store.lookups.streams import archived_by_ms
from meshswarm.store.lookups.volume_groups import (
    can_start_groups,
    is_bearable,
    members_of,
    why_cannot_start,
)
from meshswarm.store.lookups.volume_transfers import (
    tasks_beside,
    tasks_using,
)
from meshswarm.store.topics.volume_groups import BeginTakeover, CancelTakeover, MoveVolumeGroup
from meshswarm.store.view import View

OFFERS_MS = 20_000
"""How long a takeover whose loss a user has accepted waits for the offers of newer copies."""

KERNEL_SLACK_MS = 500
"""How much later than its lease the kernel may cut off a task."""


def groups_rest(state: PassState) -> bool:
    """Return whether a pass can skip the groups: no row has changed, and none waits for a time."""
    view = state.view
    if not state.is_quiet:
        return False
    is_timed = any(
        row.takeover
        or row.conversion
        or row.failure
        or row.failback_epoch
        or row.stream.held_ms
        or archived_by_ms(view, row)
        or any(standby.obstacle for standby in row.standbys)
        for row in view.volume_sets.values()
    )
    are_well = (node.state in ANSWERING and not node.conditions for node in view.nodes.values())
    return not is_timed and all(are_well)


def drive_takeovers(
    state: PassState, silent_ms: Mapping[NodeId, int], liveness: Liveness, policy: LivenessPolicy
) -> None:
    """Take the next steps for each volume group. `silent_ms` has the nodes that are down."""
    rows = sorted(state.view.volume_sets.values(), key=partial(turn_of, state.view))
    for group_id in (group.id for group in rows):
        before = None
        while (row := state.view.volume_sets[group_id]) is not before and not row.is_ended:
            before = row
            if row.takeover is not None and row.is_seized:
                _take_from_unhealthy(state, row, row.takeover)
            elif is_lost(state.view, row.primary):
                _replace_primary(state, row, silent_ms.get(row.primary, 0), liveness, policy)
            else:
                _drive_with_primary(state, row)
        close_failback(state, row)


def _drive_with_primary(state: PassState, row: VolumeGroup) -> None:
    """Take the next step for a volume group whose primary is up, and is not being seized."""
    takeover = row.takeover
    is_moving = takeover.kind is TakeoverKind.PLANNED if takeover else row.moves_to is not None
    if row.is_unconverted and is_moving:  # a leader of release 0.6 has accepted the move
        state.do(MoveVolumeGroup(id=row.id, node_id=None))
    elif takeover is None:
        if row.conversion is not None:
            plan_conversion(state, row, row.conversion)
        elif not row.is_unconverted:
            plan_move(state, row)
    elif takeover.kind is TakeoverKind.CONVERSION:
        finish_conversion(state, row, takeover)
    elif row.is_lost:
        state.do(CancelTakeover(id=row.id, takeover=takeover.number))
    else:
        hand_over(state, row, takeover)


# --- a lost primary -------------------------------------------------------------------------------


def patience_ms(view: View, row: VolumeGroup, policy: LivenessPolicy) -> int:
    """Return how long the primary must be silent before a standby takes over."""
    primary = view.nodes.get(row.primary)
    asked_ms = (round(1_000 * (member.task.lost_after_s or 0)) for member in members_of(view, row))
    restart_ms = primary.restart_ms if primary else 0
    return max(_fenced_ms(row, policy, restart_ms), policy.down_ms, *asked_ms)


def _fenced_ms(row: VolumeGroup, policy: LivenessPolicy, restart_ms: int = 0) -> int:
    # No grace period counts: the kernel cuts the tasks off, and those on shared storage get none.
    margin_ms = max(0, policy.fence_ms - FENCE_SLACK_MS) + KERNEL_SLACK_MS
    lease_ms = round(1_000 * row.lease_s) + restart_ms
    return lease_ms + lease_ms // CLOCKS_APART + margin_ms


def _replace_primary(
    state: PassState, row: VolumeGroup, silent_ms: int, liveness: Liveness, policy: LivenessPolicy
) -> None:
    takeover = row.takeover
    if takeover is None or not row.is_lost:
        begin = BeginTakeover(
            id=row.id,
            kind=TakeoverKind.LOST,
            last_seen_ms=state.now_ms - silent_ms,
            unheard_ms=_unheard_ms(state.view, row, policy),
            was_unused=is_unused(state.view, row),
        )
        state.do(begin)
        return
    if row.primary not in state.view.nodes:
        silent_ms = state.now_ms - takeover.began_ms
    # An earlier leader may have answered the primary later than this manager knows. The margin for
    # such a leader counts from the election, and need not be added to the silence as well.
    own = evolve(policy, fence_ms=max(1, policy.fence_ms - ELECTION_MS)) if row.mirror else policy
    left_ms = max(
        patience_ms(state.view, row, own) - silent_ms,
        patience_ms(state.view, row, policy) - liveness.leading_ms,
    )
    if left_ms > 0:
        state.wake(state.now_ms + left_ms)
    else:
        _switch_to_best(state, row, takeover)


def _unheard_ms(view: View, row: VolumeGroup, policy: LivenessPolicy) -> int:
    """Return how long the tasks of a silent primary may have served on. Nobody can tell a power cut
    from a pulled cable. The store itself counts the time of an announced restart."""
    has_announced = row.primary in view.nodes and view.nodes[row.primary].restart_ms > 0
    may_run = not has_announced and tasks_using(view, row.primary, row.volumes)
    return _fenced_ms(row, policy) - UNHEARD_MS if may_run else 0


class Wait(Enum):
    """The reason why a takeover from a lost primary waits."""

    OFFER = auto()
    """A standby is about to offer its copy, or a newer one."""
    CAPACITY = auto()
    """The tasks fit on no standby."""
    CONSENT = auto()
    """The best copy may lack more writes than the policy allows, or predates the present data."""
    FENCE = auto()
    """A person must rule out that something still writes on the primary."""
    COPY = auto()
    """No node that is up has a copy that may take over by itself."""


def wait_of(view: View, row: VolumeGroup, takeover: Takeover) -> Wait | None:
    """Return why the best offer cannot take over once the primary is fenced; None if it can."""
    if without_capacity(view, row):
        return Wait.CAPACITY
    best = best_offer(view, row)
    if best is not None and (takeover.is_accepted or is_bearable(view, row, best[1])):
        return Wait.OFFER if _is_awaited(view, row) else None
    if doubt_of_fence(view, row):
        return Wait.FENCE
    if best is not None:
        return Wait.CONSENT
    takers = [standby.node_id for standby in takers_of(view, row)]
    if row.policy.streams and not takeover.is_accepted:
        takers = [node_id for node_id in takers if node_id in row.synchronous]
    return Wait.OFFER if takers else Wait.COPY


def _switch_to_best(state: PassState, row: VolumeGroup, takeover: Takeover) -> None:
    if (best := best_offer(state.view, row)) is None:
        return
    wait, until_ms = wait_of(state.view, row, takeover), takeover.began_ms + OFFERS_MS
    is_hurried = wait is Wait.OFFER and takeover.is_accepted
    if is_hurried and state.now_ms < until_ms:
        state.wake(until_ms)
    elif is_hurried or wait is None:
        state.do(evolve(switch_to(state.view, row, takeover, best[0]), is_final=True))


def best_offer(view: View, row: VolumeGroup) -> tuple[NodeId, Offer] | None:
    """Return the standby with the newest copy among those that are up and have made an offer.

    If that standby cannot start the tasks, prefer one that can and whose loss is bearable.
    """

    def worth(node_id: NodeId, offer: Offer) -> tuple[object, ...]:
        has_space = not view.nodes[node_id].description.low_volume_pool
        fits = has_space and not lack_of_capacity(view, row, node_id)
        age: tuple[float, int] = order_of(offer.snapshot)[:2]
        if row.mirror is not None:  # its number is the epoch in which the copy was last in sync
            age = -(inf if offer.lacks_ms is None else offer.lacks_ms), age[1]
        return age, is_bearable(view, row, offer), fits, node_id

    offers = [(copy.node_id, copy.offer) for copy in row.standbys if copy.offer is not None]
    up = [(node_id, offer) for node_id, offer in offers if _is_up(view, node_id)]
    up.sort(key=lambda pair: worth(*pair), reverse=True)
    usable = (pair for pair in up if pair is up[0] or is_bearable(view, row, pair[1]))
    return min(usable, key=lambda pair: bool(why_cannot_start(view, row, pair[0])), default=None)


def _is_awaited(view: View, row: VolumeGroup) -> bool:
    """Return whether a standby that could take over may still offer a newer copy."""
    offering = (copy.node_id for copy in row.standbys if copy.offer and _is_up(view, copy.node_id))
    if any(node_id in row.synchronous for node_id in offering):
        return False
    takers = takers_of(view, row)
    return any(taker.offer is None or not _is_up(view, taker.node_id) for taker in takers)


def _is_up(view: View, node_id: NodeId) -> bool:
    return can_start_groups(view, node_id) and view.nodes[node_id].state in ANSWERING


# --- an unhealthy primary that cannot hand over ---------------------------------------------------


def _take_from_unhealthy(state: PassState, row: VolumeGroup, takeover: Takeover) -> None:
    """Switch once the primary has fenced its tasks. This never keeps them stopped for a person."""
    view, cancel = state.view, CancelTakeover(id=row.id, takeover=takeover.number)
    best, is_down = best_offer(view, row), is_lost(view, row.primary)
    is_well = not is_down and not view.nodes[row.primary].conditions
    is_too_old = best and not (is_bearable(view, row, best[1]) or _is_awaited(view, row))
    if (is_down and not takeover.is_stopped) or is_well:
        state.do(cancel)
    elif not takers_of(view, row) or state.now_ms >= takeover.began_ms + STALL_MS:
        state.do(evolve(cancel, message="no standby was ready to take over"))
    elif is_too_old and not takeover.is_accepted:
        state.do(evolve(cancel, message=TOO_OLD))
    else:
        state.wake(takeover.began_ms + STALL_MS)
        stop_tasks(state, tasks_beside(view, row.primary, row.volumes, with_mains=True))
        _switch_to_best(state, row, takeover)
