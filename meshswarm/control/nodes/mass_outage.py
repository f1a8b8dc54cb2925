"""Guard against mass outages: if most nodes fall silent at once, the network has probably failed.

The guard then keeps silent nodes from being declared down, except for one at a time, after a long
silence. So a short network failure moves no tasks, and nodes that are gone for good are given up in
the end. The guard is active while some node's row says so (`Node.held_since_ms`).
"""

from collections.abc import Sequence
from typing import NamedTuple

from attrs import frozen

from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.formats.wording import first_few
from meshswarm.ids import NodeId
from meshswarm.model.node import Node, NodeState
from meshswarm.store.view import View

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
    let_go = [node for node in gone if is_held(node.node)]
    silent, total = len(quiet) + len(let_go), len(silences) - len(gone) + len(let_go)
    if silent < policy.storm_nodes or 100 * silent <= policy.storm_percent * total:
        return None
    latest_ms = max((node.node.since_ms for node in let_go), default=0)
    # Only a node that would be down without the guard can be released.
    held = [node for node in quiet if node.ms >= node.borne_ms]
    first = min(held, key=lambda key: (-key.ms, key.node.name), default=None)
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
