"""Decide whether the host of a node that is down may be deleted.

A node that is down may only be cut off, and still run its tasks. So its host stays for long, and
for as long as anything suggests that the network has failed.
"""

from attrs import evolve

from meshswarm.control.nodes.mass_outage import is_held
from meshswarm.features.pools.decide.draft import PROVIDER_FAILS, Draft
from meshswarm.features.pools.decide.provider_answers import named
from meshswarm.formats.wording import span
from meshswarm.model.node import Node, NodeState
from meshswarm.model.node_pool import PoolPhase

TOGETHER_MS = 300_000
"""Nodes that go down within this time of each other probably have a common cause."""


def why_host_stays(draft: Draft, name: str, node: Node, leading_ms: int) -> str:
    """Return why the host of this down node stays for now; empty if it is to be deleted.

    Note in the draft whether the node seems cut off. `leading_ms` is how long the leader has led.
    """
    limit_ms = draft.spec.remove_down_ms
    if limit_ms is None:
        return f"it is down; `meshswarm node rm {node.name}` deletes its host"
    one, why = draft.nodes[name], _sign_of_partition(draft, node)
    if one.seems_cut_off and not why:  # after a partition, nodes return one by one
        one = evolve(one, awaited_until_ms=draft.now_ms + draft.spec.join_ms)
    draft.nodes[one.name] = evolve(one, seems_cut_off=bool(why))
    if why:
        return (
            f"it is down, but may only be cut off: {why}; "
            f"`meshswarm node rm {node.name}` deletes its host"
        )
    due_ms = max(node.since_ms + limit_ms, one.awaited_until_ms)
    # After an outage of the managers, log time jumps before the node has had a chance to connect.
    left_ms = max(due_ms - draft.now_ms, draft.spec.join_ms - leading_ms)
    if left_ms > 0:
        return f"it is down, and is removed in {span(left_ms)}"
    return f"it is down, but {PROVIDER_FAILS}" if draft.provider_fails else ""


def down_in_pool(draft: Draft) -> list[str]:
    """Return the names of the pool's nodes that are down."""
    rows = map(draft.row_of, draft.in_phase(PoolPhase.RUNNING))
    return [node.name for node in rows if node is not None and node.state is NodeState.DOWN]


def _sign_of_partition(draft: Draft, node: Node) -> str:
    nodes = draft.view.nodes.values()
    if any(map(is_held, nodes)):
        return "the cluster has a mass outage"
    together = [
        other.name
        for other in nodes
        if other.id != node.id
        and other.state is NodeState.DOWN
        and abs(other.since_ms - node.since_ms) <= TOGETHER_MS
    ]
    if together:
        return f"{named(together)} went down with it"
    down, total = len(down_in_pool(draft)), len(draft.in_phase(PoolPhase.RUNNING))
    if down > 1 and 2 * down >= total:
        return f"{down} of the pool's {total} nodes are down"
    return ""
