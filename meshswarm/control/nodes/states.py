"""Judge nodes: ready when heard, suspect when silent, down when silent for long.

A node that went down repeatedly is unstable for a while before it is ready. In a mass outage, nodes
stay suspect that would otherwise be down. A node that announced a restart stays suspect for as
long as it announced. `lost_tasks` decides about the tasks of dead nodes.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from attrs import frozen

from meshswarm.control.nodes.liveness import Liveness, LivenessPolicy
from meshswarm.control.pass_state import PassState
from meshswarm.formats.wording import first_few
from meshswarm.ids import NodeId
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.model.node_condition import ConditionKind
from meshswarm.store.commands import SetNodeState
from meshswarm.store.lookups.group_prospects import groups_keeping
from meshswarm.store.lookups.volumes import names_on
from meshswarm.store.view import View


@frozen(kw_only=True)
class Judged:
    """The nodes that are silent."""

    suspects: tuple[NodeId, ...]
    """Nodes that are not down yet. Other managers should probe them."""
    silent_ms: dict[NodeId, int]
    """How long each node that is down has been silent."""


def judge(state: PassState, liveness: Liveness, policy: LivenessPolicy) -> Judged:
    """Update the state of every node."""
    now_ms = state.now_ms
    nodes = state.view.sorted_nodes()
    silences = [silence_of(node, liveness, policy, now_ms) for node in nodes]
    storm = storm_of(silences, policy, now_ms)
    if storm is not None and storm.next_at_ms is not None:
        state.wake(storm.next_at_ms)
    patient_until_ms = latest_return_ms(silences, now_ms) + policy.down_ms
    is_patient = now_ms < patient_until_ms
    found: dict[NodeId, int] = {}
    for silence in silences:
        node = silence.node
        if silence.is_over and _is_calm(node, now_ms):
            state.wake(now_ms + policy.suspect_ms - silence.ms)
            continue
        found[node.id] = silence.ms
        if storm is None and is_patient and is_held(node) and not silence.is_over:
            state.wake(patient_until_ms)  # others have just returned, and this one may follow
            continue
        verdict = _verdict(silence, storm, policy, now_ms)
        if verdict is not None:
            state.do(verdict)
        _wake(state, state.view.nodes[node.id], silence, policy)
    rows = state.view.nodes
    if storm is not None and storm.is_ending:  # the guard lets go of its nodes in the same pass
        return judge(state, liveness, policy)
    return Judged(
        suspects=tuple(n for n in found if rows[n].state is NodeState.SUSPECT),
        silent_ms={n: ms for n, ms in found.items() if rows[n].state is NodeState.DOWN},
    )


def silence_of(node: Node, liveness: Liveness, policy: LivenessPolicy, now_ms: int) -> Silence:
    """Return how long the node has been silent.

    A node that has never reported counts as silent since its registration at most.
    """
    ms = liveness.silent_ms.get(node.id)
    borne_ms = max(policy.down_ms, node.restart_ms)
    if ms is None:
        ms = liveness.observing_ms
        if node.state is NodeState.UNKNOWN:
            ms = min(ms, max(0, now_ms - node.since_ms))
        is_long = ms >= policy.suspect_ms
        return Silence(node, ms, borne_ms, is_long, is_doubted=False, is_over=False)
    is_long, is_doubted = ms >= policy.suspect_ms, node.id in liveness.doubted
    # A process that is newer than the registered one must register first, and so must the process
    # that follows an announced restart.
    is_registered = liveness.incarnations.get(node.id, 0) <= node.incarnation
    is_registered &= not node.restart_ms
    is_over = is_registered and not is_long and not is_doubted
    return Silence(node, ms, borne_ms, is_long, is_doubted, is_over)


def _is_calm(node: Node, now_ms: int) -> bool:
    """Return whether a node that answers is already marked as ready. In most passes most nodes
    are."""
    is_ready = node.state is NodeState.READY and not node.message
    return is_ready and node.trusted_at_ms <= now_ms and not is_held(node)


def _verdict(
    silence: Silence, storm: Storm | None, policy: LivenessPolicy, now_ms: int
) -> SetNodeState | None:
    """Return the node's new state; None if it does not change."""
    node = silence.node
    if silence.is_over:
        return _answers(node, policy, now_ms)
    if node.state is not NodeState.DOWN and silence.ms >= silence.borne_ms:
        return _down_or_held(silence, storm, policy)
    if node.state is NodeState.DOWN and is_held(node) and storm is None:
        return SetNodeState(node_id=node.id, state=NodeState.DOWN, message=node.message)
    if node.state is not NodeState.DOWN and node.restart_ms:
        return _restarts(silence)
    is_up = node.state in (NodeState.READY, NodeState.UNSTABLE)
    if is_up and (silence.is_long or silence.is_doubted):
        why = f"nothing was heard from it for {policy.suspect_ms / 1_000:g} s"
        message = why if silence.is_long else "the connection to it broke"
        return SetNodeState(node_id=node.id, state=NodeState.SUSPECT, message=message)
    return None


def _restarts(silence: Silence) -> SetNodeState | None:
    """Return the state of a node that is restarting; None if its row says so already."""
    node, borne_s = silence.node, silence.borne_ms / 1_000
    soon = "" if node.suffers(ConditionKind.STOPPING) else "back soon; "
    message = f"{soon}its tasks are replaced after {borne_s:g} s of silence"
    if node.is_shutting_down:
        message = f"its host has shut down; it counts as down after {borne_s:g} s of silence"
    if (node.state, node.message) == (NodeState.SUSPECT, message):
        return None
    return SetNodeState(node_id=node.id, state=NodeState.SUSPECT, message=message)


def _down_or_held(
    silence: Silence, storm: Storm | None, policy: LivenessPolicy
) -> SetNodeState | None:
    """Return the new state of a node that has been silent for too long.

    The node is down. In a mass outage it stays suspect instead, except for one node at a time;
    return None if its row says so already.
    """
    node = silence.node
    if storm is None:
        message = f"nothing was heard from it for at least {silence.borne_ms / 1_000:g} s"
        if node.restart_ms:
            message += (
                f", since it announced a {'shutdown' if node.is_shutting_down else 'restart'}"
            )
        return SetNodeState(node_id=node.id, state=NodeState.DOWN, message=message)
    if storm.released == node.id:
        message = (
            f"nothing was heard from it for {policy.storm_after_ms / 1_000:g} s; most nodes are "
            f"silent, so one is given up every {policy.storm_pause_ms / 1_000:g} s"
        )
        return SetNodeState(node_id=node.id, state=NodeState.DOWN, message=message, is_held=True)
    if is_held(node):
        return None
    message = (
        f"{storm.silent} of {storm.total} nodes are silent at once, so the network has probably "
        "failed, not the nodes: this node's tasks stay for up to "
        f"{policy.storm_after_ms / 1_000:g} s"
    )
    return SetNodeState(node_id=node.id, state=NodeState.SUSPECT, message=message, is_held=True)


def _answers(node: Node, policy: LivenessPolicy, now_ms: int) -> SetNodeState | None:
    """Return that the node is ready, or unstable if it went down too often."""
    if node.state is NodeState.DOWN:
        pause_ms, downs = _distrust(node, policy, now_ms)
        if pause_ms:
            window_s = policy.flap_window_ms / 1_000
            return SetNodeState(
                node_id=node.id,
                state=NodeState.UNSTABLE,
                message=f"it was down {downs} times within {window_s:g} s: it gets new tasks "
                f"once it has stayed up for {pause_ms / 1_000:g} s",
                trusted_at_ms=now_ms + pause_ms,
            )
    state = NodeState.READY if node.trusted_at_ms <= now_ms else NodeState.UNSTABLE
    message = ""
    if state is NodeState.UNSTABLE:
        if node.state is NodeState.UNSTABLE:
            return None
        message = (
            "it was down too often recently: it gets new tasks once it has stayed up for a while"
        )
    if (state, message) == (node.state, node.message) and not is_held(node):
        return None
    return SetNodeState(node_id=node.id, state=state, message=message)


def _distrust(node: Node, policy: LivenessPolicy, now_ms: int) -> tuple[int, int]:
    """Return how long the node must stay up before it is ready, and how often it went down
    recently."""
    downs = sum(at_ms > now_ms - policy.flap_window_ms for at_ms in node.downs_ms)
    if downs < policy.flap_downs:
        return 0, downs
    return min(policy.flap_max_ms, policy.flap_first_ms << downs - policy.flap_downs), downs


def _wake(state: PassState, node: Node, silence: Silence, policy: LivenessPolicy) -> None:
    """Repeat the pass when time alone would change the node's state."""
    if node.state is NodeState.UNSTABLE and node.trusted_at_ms > state.now_ms:
        state.wake(node.trusted_at_ms)
    if node.state is NodeState.DOWN:
        return
    for limit_ms in (policy.suspect_ms, silence.borne_ms):
        if silence.ms < limit_ms:
            state.wake(state.now_ms + limit_ms - silence.ms)
            return


def forgettable(view: View, after_ms: int, now_ms: int) -> Iterator[Node]:
    """Yield the workers that have been down for `after_ms` of log time, by name. 0 means never.

    Nodes stay if a task or a volume group needs them, or if they have volumes of a present service
    or job. Nodes of pools stay too: a pool would delete the host of a forgotten node.
    """
    if not after_ms:
        return
    for node in view.sorted_nodes():
        is_dead = node.state is NodeState.DOWN and node.role is NodeRole.WORKER
        if is_dead and now_ms - node.since_ms >= after_ms and not _is_needed(view, node.id):
            yield node


def _is_needed(view: View, node_id: NodeId) -> bool:
    if any(task.is_live for task in view.tasks_on(node_id)) or any(groups_keeping(view, node_id)):
        return True
    if any(
        node.node_id == node_id for pool in view.node_pools.values() for node in pool.state.nodes
    ):
        return True
    return any(
        held.service in view.service_ids or held.service in view.job_ids
        for held in view.held_volumes.values()
        if names_on(held, node_id)
    )


# --- the mass-outage guard ------------------------------------------------------------------------
# If most nodes fall silent at once, the network has probably failed. The guard then keeps silent
# nodes from being declared down, except for one at a time, after a long silence. So a short network
# failure moves no tasks, and nodes that are gone for good are given up in the end. The guard is
# active while some node's row says so (`Node.held_since_ms`).


MAX_NAMED = 3
"""How many silent nodes a sentence names; it counts the others."""


class Silence(NamedTuple):
    """How long one node has been silent, and what that means."""

    node: Node
    ms: int
    """Time since the node was heard."""
    borne_ms: int
    """After this much silence the node is down."""
    is_long: bool
    """Whether the node has been silent long enough to be suspect."""
    is_doubted: bool
    """Whether the node has not been heard since a connection to it broke."""
    is_over: bool
    """Whether the node answers and its present process has registered. It is then up, whatever its
    row says."""

    @property
    def is_restart(self) -> bool:
        """Return whether the node announced a restart and may still return in time."""
        return bool(self.node.restart_ms) and self.ms < self.borne_ms


@frozen(kw_only=True)
class Storm:
    """A mass outage: `silent` of `total` nodes are silent at once.

    Nodes that were declared down during the outage count too.
    """

    silent: int
    total: int
    released: NodeId | None
    """The node to declare down now, if any."""
    next_at_ms: int | None
    """When the next node may be declared down, unless it is heard before; None if none is due."""
    is_ending: bool = False
    """Whether the released node is the last silent one."""


def storm_of(silences: Sequence[Silence], policy: LivenessPolicy, now_ms: int) -> Storm | None:
    """Return the mass outage if most nodes are silent at once; else None.

    Suspect nodes count, since the nodes' heartbeats are spread in time and do not all reach
    `down_ms` at one instant. Nodes that were declared down during the outage count too, otherwise
    each such verdict could end the outage for the others. A node that answers counts as up, even if
    its row does not say so yet.
    """
    silences = [silence for silence in silences if not silence.is_restart]
    quiet = [
        silence
        for silence in silences
        if silence.is_long and silence.node.state is not NodeState.DOWN
    ]
    if not quiet:
        return None
    gone = [
        silence
        for silence in silences
        if silence.node.state is NodeState.DOWN and not silence.is_over
    ]
    let_go = [silence for silence in gone if is_held(silence.node)]
    silent, total = len(quiet) + len(let_go), len(silences) - len(gone) + len(let_go)
    if silent < policy.storm_nodes or 100 * silent <= policy.storm_percent * total:
        return None
    latest_ms = max((silence.node.since_ms for silence in let_go), default=0)
    # Only a node that would be down without the guard can be released.
    held = [silence for silence in quiet if silence.ms >= silence.borne_ms]
    first = min(held, key=lambda silence: (-silence.ms, silence.node.name), default=None)
    if first is None:
        return Storm(silent=silent, total=total, released=None, next_at_ms=None)
    next_at_ms = max(latest_ms + policy.storm_pause_ms, now_ms + policy.storm_after_ms - first.ms)
    released = first.node.id if next_at_ms <= now_ms else None
    if released is not None:
        next_at_ms = now_ms + policy.storm_pause_ms
    is_ending = released is not None and len(quiet) == 1
    return Storm(
        silent=silent, total=total, released=released, next_at_ms=next_at_ms, is_ending=is_ending
    )


def latest_return_ms(silences: Sequence[Silence], now_ms: int) -> int:
    """Return when the last of the answering nodes returned, in log time.

    After a network failure nodes do not return at one instant, and the first of them may end the
    mass outage. The others then get some time to be heard.
    """
    answering = [silence.node for silence in silences if silence.is_over]
    up = (NodeState.READY, NodeState.UNSTABLE)
    return max((n.since_ms if n.state in up else now_ms for n in answering), default=0)


def is_held(node: Node) -> bool:
    """Return whether the guard holds back the node's verdict, or released it during this outage."""
    return node.held_since_ms > 0


def tell_mass_outage(view: View) -> str:
    """Return a sentence about the mass outage; empty if there is none."""
    held = [n for n in view.sorted_nodes() if is_held(n) and n.state is not NodeState.DOWN]
    if not held:
        return ""
    names = first_few([node.name for node in held], MAX_NAMED)
    return (
        f"mass outage: {len(held)} of {len(view.nodes)} nodes fell silent at once, so their "
        f"tasks are not replaced yet ({names})"
    )
