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

from meshswarm.control.nodes.liveness import FENCE_SLACK_MS, Liveness, LivenessPolicy
from meshswarm.control.nodes.lost_tasks import CLOCKS_APART
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.priorities import turn_of
from meshswarm.control.standby.candidates import STALL_MS, can_own, is_open, takers_of
from meshswarm.control.standby.prospects import lack_of_capacity, lack_on_primary, without_capacity
from meshswarm.control.standby.shapes import stop_in_order, stop_tasks
from meshswarm.control.standby.standbys import (
    ANSWERING,
    cause_to_leave,
    close_failback,
    is_unsuited,
    stays_in_shutdown,
    users_of,
)
from meshswarm.control.standby.wanted import company_of, wishes_in
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.formats.text_codes import TOO_OLD
from meshswarm.formats.wording import span
from meshswarm.ids import NodeId
from meshswarm.model.node import UNHEALTHY_EVENT, Availability, Node
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.standby import (
    CopyState,
    Offer,
    Standby,
    Takeover,
    TakeoverKind,
    VolumeGroup,
    order_of,
)
from meshswarm.store.handlers.standby.takeovers import UNHEARD_MS
from meshswarm.store.lookups.standby import (
    can_start_groups,
    gives_no_snapshot,
    is_bearable,
    members_of,
    why_cannot_start,
)
from meshswarm.store.lookups.standby_prospects import doubt_of_fence
from meshswarm.store.lookups.streams import archived_by_ms
from meshswarm.store.lookups.volume_transfers import (
    is_being_restored,
    name_of,
    tasks_beside,
    tasks_using,
)
from meshswarm.store.topics.standby import BeginTakeover, CancelTakeover, NoteStopped, SwitchPrimary
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, managers_know
from meshswarm.store.view import View

UNHEALTHY_MS, LOSSY_MS = 15_000, 60_000
"""How long an unhealthy primary, and one on a lossy link, may take for its last snapshot, beyond
the grace period. Then it is fenced."""

PAUSE_MS = 300_000
"""The time after a failed takeover before the leader stops the tasks for another one."""

SHORT_PAUSE_MS = 10_000
"""The pause if the primary cannot start the tasks anyway."""

TOGETHER_MS = 2_000
"""How long the groups of a stopping node stay, in case its standbys are being stopped too."""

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
            elif row.takeover is None:
                _plan(state, row)
            elif row.is_lost:
                state.do(CancelTakeover(id=row.id, takeover=row.takeover.number))
            else:
                _hand_over(state, row, row.takeover)
        close_failback(state, row)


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
            was_unused=_is_unused(state.view, row),
        )
        state.do(begin)
        return
    if row.primary not in state.view.nodes:
        silent_ms = state.now_ms - takeover.began_ms
    # An earlier leader may have answered the primary later than this manager knows.
    left_ms = patience_ms(state.view, row, policy) - min(silent_ms, liveness.leading_ms)
    if left_ms > 0:
        state.wake(state.now_ms + left_ms)
    else:
        _switch_to_best(state, row, takeover)


def _is_unused(view: View, row: VolumeGroup) -> bool:
    """Return whether no service, job or task has one of the group's volumes."""
    wishes = wishes_in(view)
    mounted = wishes.plain.union(*(group.names for group in wishes.groups))
    return mounted.isdisjoint(row.volumes) and not tasks_using(view, row.primary, row.volumes)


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
        state.do(evolve(_switch(state.view, row, takeover, best[0]), is_final=True))


def _switch(view: View, row: VolumeGroup, takeover: Takeover, target: NodeId) -> SwitchPrimary:
    switch = SwitchPrimary(id=row.id, takeover=takeover.number, node_id=target, keeps_history=True)
    return evolve(switch, notes_stranded=managers_know(view, WITH_SAFE_DEFAULTS))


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


def _may_seize(view: View, row: VolumeGroup, now_ms: int) -> bool:
    """Return whether the primary is so unhealthy, and a standby so well, that a loss is better.

    A seizure ends tasks that may still serve, so it needs a copy that is likely to be bearable.
    It would not stop Docker Compose, which may use a volume group that has no service.
    """
    primary = view.nodes[row.primary]
    is_ill = primary.is_unhealthy_for_groups and not primary.suffers(ConditionKind.STOPPING)
    takers = takers_of(view, row)
    nodes = (view.nodes[taker.node_id] for taker in takers if _is_new(row, taker, now_ms))
    suited = (node for node in nodes if _takes_group(view, row, node))
    has_candidate = any(not node.description.low_volume_pool for node in suited)
    return is_ill and has_candidate and not _is_unused(view, row)


def _is_new(row: VolumeGroup, standby: Standby, now_ms: int) -> bool:
    """Return whether the copy is in sync, or was so within half of `max_loss`."""
    if not row.max_loss_s:
        return standby.node_id in row.synchronous
    is_recent = now_ms - standby.since_ms < 1_000 * row.max_loss_s / 2
    return standby.state is CopyState.WHOLE or (standby.state is CopyState.BEHIND and is_recent)


def _seize(state: PassState, row: VolumeGroup) -> None:
    cause = state.view.nodes[row.primary].why_unhealthy
    state.do(BeginTakeover(id=row.id, kind=TakeoverKind.LOST, cause=cause))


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


# --- planned takeovers --------------------------------------------------------------------------


def _plan(state: PassState, row: VolumeGroup) -> None:
    """Begin a takeover if the group must leave its primary, and a standby is close enough to it."""
    view = state.view
    primary, cause = view.nodes[row.primary], cause_to_leave(view, row, state.now_ms)
    if row.moves_to is None and not cause and not is_unsuited(view, row):
        return
    if row.moves_to is not None and not can_start_groups(view, row.moves_to):
        state.do(CancelTakeover(id=row.id, takeover=0, message=_dropped_out(view, row.moves_to)))
        return
    to = row.moves_to
    if to and (lack := why_cannot_start(view, row, to) or lack_of_capacity(view, row, to)):
        state.do(CancelTakeover(id=row.id, takeover=0, message=lack))
        return
    events = (event for event in primary.events if event.event == UNHEALTHY_EVENT)
    unhealthy_ms = max((event.at_ms for event in events), default=0)
    if primary.suffers(ConditionKind.STOPPING) and state.now_ms < unhealthy_ms + TOGETHER_MS:
        state.wake(unhealthy_ms + TOGETHER_MS)
        return
    has_worsened = unhealthy_ms > row.failed_ms and primary.is_unhealthy_for_groups
    is_urgent = primary.is_shutting_down or has_worsened
    if row.failure and not is_urgent and state.now_ms < (again_ms := _again_ms(view, row)):
        state.wake(again_ms)
        return
    if primary.state not in ANSWERING or (row.policy.streams and _stream_stays(state, row, cause)):
        return
    target = None if gives_no_snapshot(primary, row) else target_of(view, row)
    if target is not None:
        state.do(BeginTakeover(id=row.id, kind=TakeoverKind.PLANNED, target=target, cause=cause))
    elif _cannot_hand_over(view, row) and _may_seize(view, row, state.now_ms):
        _seize(state, row)


def _again_ms(view: View, row: VolumeGroup) -> int:
    """Return when a failed takeover may be tried again."""
    is_pressing = _cannot_serve(view, row) and row.failure != TOO_OLD
    return row.failed_ms + (SHORT_PAUSE_MS if is_pressing else PAUSE_MS)


def _cannot_serve(view: View, row: VolumeGroup) -> bool:
    is_broken = row.is_gone or not can_start_groups(view, row.primary)
    return is_broken or bool(lack_on_primary(view, row))


def _takes_group(view: View, row: VolumeGroup, node: Node) -> bool:
    """Return whether the group may move to the node. A drained one is better than an outage."""
    is_needed = _cannot_serve(view, row)
    opened = evolve(node, availability=Availability.ACTIVE) if is_needed else node
    return is_open(opened) and not _why_kept_off(view, row, node.id)


def _why_kept_off(view: View, row: VolumeGroup, node_id: NodeId) -> str:
    """Return why the group must not move to the node, where its tasks could not start; else "".

    If the primary is about to go off, such a node is better than a loss of the last writes. The
    group moves on from there once another node can start the tasks. A streamed group stays, since
    its synchronous copy has the last writes already.
    """
    primary = view.nodes[row.primary]
    goes_off = primary.is_shutting_down or primary.suffers(ConditionKind.STOPPING)
    if goes_off and not row.policy.streams:
        return ""
    # no new copy can be made
    is_rescue = not row.policy.streams and gives_no_snapshot(primary, row)
    return lack_of_capacity(view, row, node_id) or (
        "" if is_rescue else why_cannot_start(view, row, node_id)
    )


def _stream_stays(state: PassState, row: VolumeGroup, cause: str) -> bool:
    """Return whether a move would now cost a streamed group its archive or synchronous copy."""
    primary = state.view.nodes[row.primary]
    if primary.is_shutting_down or primary.suffers(ConditionKind.STOPPING):
        return not users_of(state.view, row)  # without a server, no copy becomes synchronous again
    if not cause and state.now_ms < (until_ms := archived_by_ms(state.view, row)):
        state.wake(until_ms)
        return True
    return False


def _dropped_out(view: View, target: NodeId) -> str:
    return f"{name_of(view, target)} {'went down' if is_lost(view, target) else 'is unhealthy'}"


def _cannot_hand_over(view: View, row: VolumeGroup) -> bool:
    """Return whether the primary can neither run the tasks nor bring a copy up to date."""
    primary = view.nodes[row.primary]
    if gives_no_snapshot(primary, row):
        return True
    is_copied = row.is_ready and any(standby.state is CopyState.WHOLE for standby in row.standbys)
    is_full = primary.suffers(ConditionKind.POOL) or primary.suffers(ConditionKind.DISK)
    return not is_copied and (is_full or not can_start_groups(view, row.primary))


def target_of(view: View, row: VolumeGroup) -> NodeId | None:
    """Return the standby to which the volume group can move now. Jobs and restores finish first."""
    can_start = can_start_groups(view, row.primary)
    users = tasks_using(view, row.primary, row.volumes) if can_start else ()
    has_job = any(task.service_id in view.runs for task in users)
    if not row.is_ready or has_job or is_being_restored(view, row):
        return None
    is_able, primary = can_own(view, row), view.nodes[row.primary]
    if stays_in_shutdown(view, row):
        return None
    # A copy that is behind may still catch up once the tasks have stopped.
    is_lossy = primary.suffers(ConditionKind.LINK) and not row.failure
    is_last_chance = (primary.is_shutting_down or is_lossy) and not row.policy.streams
    states = (CopyState.WHOLE, CopyState.BEHIND) if is_last_chance else (CopyState.WHOLE,)
    copies = (standby for state in states for standby in row.standbys if standby.state is state)
    nodes = (view.nodes.get(standby.node_id) for standby in copies)
    able = [node.id for node in nodes if node and _takes_group(view, row, node) and is_able(node)]
    able.sort(key=lambda to: (bool(lack_of_capacity(view, row, to)), not is_open(view.nodes[to])))
    able.sort(key=lambda node_id: bool(why_cannot_start(view, row, node_id)))
    if row.moves_to in able:
        return row.moves_to if _is_ready_to_follow(view, row, row.moves_to) else None
    takes_any = row.moves_to is None or primary.is_unhealthy_for_groups or primary.is_shutting_down
    takes_any |= row.policy.streams and bool(lack_on_primary(view, row))  # no copy can catch up
    return able[0] if able and takes_any else None


def _is_ready_to_follow(view: View, row: VolumeGroup, target: NodeId) -> bool:
    """Return whether the groups that follow this one are copied to the target, and checked."""
    first, *others = company_of(view, row)[1]
    copies = (group.standby(target) for group in others if first.id == row.id)
    return not any(
        copy and copy.state is CopyState.COPYING and not copy.obstacle for copy in copies
    )


def _seized_after_ms(view: View, row: VolumeGroup, takeover: Takeover, grace_ms: int) -> int:
    """Return how long an unhealthy primary may take to hand over.

    If that seems hopeless, the wait ends before the copy has grown too old to take over.
    """
    primary, target = view.nodes[row.primary], row.standby(takeover.target)
    if target is None or target.offer is not None:
        return grace_ms + STALL_MS
    if gives_no_snapshot(primary, row) and not takeover.snapshot:
        return 0
    if row.mirror is not None and target.node_id in row.synchronous:  # a seizure loses nothing
        return grace_ms + UNHEALTHY_MS
    if primary.suffers(ConditionKind.LINK):
        return grace_ms + (STALL_MS if takeover.snapshot else LOSSY_MS)
    is_sending = bool(takeover.snapshot) and not target.obstacle
    allowed_ms = grace_ms + (STALL_MS if is_sending else UNHEALTHY_MS)
    is_damaged = primary.suffers(ConditionKind.POOL) and not primary.description.low_volume_pool
    if (is_damaged or target.obstacle) and target.state is CopyState.BEHIND:
        old_at_ms = target.since_ms + round(1_000 * row.policy.max_loss_s / 4)
        return min(allowed_ms, old_at_ms - takeover.began_ms)
    return allowed_ms


def _hand_over(state: PassState, row: VolumeGroup, takeover: Takeover) -> None:
    """Stop the tasks, and switch once the target has everything."""
    view, target = state.view, takeover.target
    assert target is not None, "only the takeover from a lost primary has no target"
    grace_s = max((member.task.stop_grace_period_s for member in members_of(view, row)), default=0)
    grace_ms = round(1_000 * grace_s)
    allowed_ms = STALL_MS + grace_ms
    standby = row.standby(target)
    is_move = takeover.kind is TakeoverKind.PLANNED
    may_seize = is_move and _may_seize(view, row, state.now_ms)
    if may_seize:
        allowed_ms = _seized_after_ms(view, row, takeover, grace_ms)
    is_late = state.now_ms >= takeover.began_ms + allowed_ms
    if is_late and may_seize:
        _seize(state, row)
        return
    can_start = can_start_groups(view, target)
    is_able = can_start and not view.nodes[target].suffers(ConditionKind.STOPPING)
    if is_late or not is_able:
        why = row.obstacle or (standby.obstacle if standby else "")
        message = f"it did not end within {span(allowed_ms)}{why and f': {why}'}"
        if not is_able:
            message = _dropped_out(view, target)
        state.do(CancelTakeover(id=row.id, takeover=takeover.number, message=message))
        return
    if is_move and (why := _why_kept_off(view, row, target)):
        # Without a message there is no pause, so the group may go to another standby at once.
        message = "" if target_of(view, row) else why
        state.do(CancelTakeover(id=row.id, takeover=takeover.number, message=message))
        return
    state.wake(takeover.began_ms + allowed_ms)
    if tasks := tasks_beside(view, row.primary, row.volumes, with_mains=target != row.primary):
        (stop_tasks if may_seize else stop_in_order)(state, tasks)
    elif not is_move or (standby is not None and standby.offer is not None):
        state.do(_switch(state.view, row, takeover, target))
    elif takeover.number > state.before.volume_sets[row.id].takeovers:
        state.wake(state.now_ms)  # until it is committed, a user's takeover may get its number
    elif not takeover.is_stopped:
        state.do(NoteStopped(id=row.id, takeover=takeover.number))
