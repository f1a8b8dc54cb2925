"""Judge the conditions of each node that is up, from the symptoms that all nodes report.

A node that cannot serve a task gives it away: `lost_tasks` marks its tasks, and
`standby.standbys` moves its volume groups. Nothing moves back when the node is well again.

A node knows its own engine, disk and pool. But a bad link looks the same from both ends, so only
the word of most other nodes counts. A cut between two nodes then makes neither of them unhealthy.
With only two nodes in the overlay, a witness gives the second opinion on lossy links.
"""

from collections import Counter
from collections.abc import Sequence

from attrs import evolve

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.fit import fits
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.units import single
from meshswarm.ids import NodeId
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.model.node_condition import ConditionKind, NodeCondition, Symptoms
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.store.topics.nodes import SetConditions
from meshswarm.store.view import View

LEAST_OBSERVERS = 2

_CUT = NodeCondition(ConditionKind.OVERLAY, "the other nodes do not reach it over the overlay")
_LOSSY = NodeCondition(ConditionKind.LINK, "its link loses many packets")


def judge_conditions(state: PassState) -> None:
    """Update the conditions of the nodes. A node that is down keeps its last ones."""
    nodes, nothing = state.view.nodes.values(), Symptoms()
    if state.is_quiet or not any(node.conditions or node.symptoms != nothing for node in nodes):
        return
    up = [node for node in state.view.sorted_nodes() if node.state is not NodeState.DOWN]
    for node, found in zip(up, conditions_of(up), strict=True):
        conditions = tuple(path for path in found if _matters(state.view, node, path))
        if conditions != node.conditions:
            state.do(SetConditions(node_id=node.id, conditions=conditions))


def _matters(view: View, node: Node, condition: NodeCondition) -> bool:
    """Return False for the engine of a node that can still run all that the cluster has."""
    if condition.kind is not ConditionKind.ENGINE or node.description.runtimes != (
        RuntimeKind.PROCESS,
    ):
        return True
    runtimes = (service.spec.task.runtime for service in view.services.values())
    return bool(view.volume_sets) or RuntimeKind.DOCKER in runtimes


def conditions_of(nodes: Sequence[Node]) -> list[tuple[NodeCondition, ...]]:
    """Return the conditions of each of these nodes, which are all that are up."""
    wired = [node for node in nodes if node.is_wired and not node.restart_ms]
    witnesses = [node for node in nodes if node.is_witness]
    observers = wired + witnesses[:1] if len(wired) == LEAST_OBSERVERS else wired
    unreached = Counter(node_id for node in observers for node_id in node.symptoms.unreached)
    troubled = Counter(
        node_id
        for node in observers
        for node_id in {*node.symptoms.unreached, *node.symptoms.lossy}
    )
    needed = max(LEAST_OBSERVERS, (len(wired) - 1) // 2 + 1)

    def own(node: Node) -> tuple[NodeCondition, ...]:
        if troubled[node.id] < needed:
            return node.symptoms.conditions
        return (*node.symptoms.conditions, _CUT if unreached[node.id] >= needed else _LOSSY)

    found = [own(node) for node in nodes]
    of_servers = [some for node, some in zip(nodes, found, strict=True) if not node.is_witness]
    kinds = Counter(kind for some in of_servers for kind in {node.kind for node in some})
    servers = len(of_servers)
    everyone = dict.fromkeys((ConditionKind.OVERLAY, ConditionKind.LINK), len(wired) or servers)
    shared = {kind for kind, count in kinds.items() if count >= everyone.get(kind, servers)}
    return [tuple(evolve(node, is_shared=node.kind in shared) for node in some) for some in found]


def has_sound_place(state: PassState, spec: TaskSpec, name: str) -> bool:
    """Return whether a healthy node would take a task of the named service."""
    sound = (node for node in state.candidates(spec) if not node.is_unhealthy_for(spec.runtime))
    occupancy = Occupancy(state, unit := single(state.view, name, spec))
    return any(fits(unit, node, occupancy.of(node.id)) for node in sound)


def better_leaders(view: View, leader: NodeId) -> list[NodeId]:
    """Return the managers that should lead in place of one with a bad link; else none."""

    def has_bad_link(node: Node) -> bool:
        return node.state is NodeState.UNSTABLE or node.suffers(ConditionKind.LINK)

    if leader not in view.nodes or not has_bad_link(view.nodes[leader]):
        return []
    managers = (node for node in view.servers() if node.role is NodeRole.MANAGER)
    return [node.id for node in managers if node.state is NodeState.READY and not node.conditions]
