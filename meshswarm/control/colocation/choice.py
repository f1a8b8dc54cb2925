"""Choose a group's node: by its data, or else by its running tasks, or else by free capacity."""

from collections import Counter
from collections.abc import Collection

from meshswarm.control.colocation.finding import ColocatedGroup
from meshswarm.control.colocation.groups import common_nodes, rejections, tasks_in
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.fit import BEYOND_CAPACITY, CAPACITY, fit
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.units import ANY_SLOT, Unit
from meshswarm.ids import NodeId
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.task import TaskState


def node_in_use(state: PassState, group: ColocatedGroup, name: str) -> NodeId | None:
    """Return the node where most of the group's tasks run and can stay; None if there is none.

    Nodes that have rejected the named member do not count. For all other members, the chosen node
    stays the same for the whole pass, which places their tasks there.
    """
    if lacking := rejections(state.view, name):
        return _node_in_use(state, group, lacking)
    known = state.group_nodes.get(group.names[0])
    if known is not None and known[0] is group:
        return known[1]
    if (found := _node_in_use(state, group, ())) is not None:
        state.group_nodes[group.names[0]] = group, found
    return found


def _node_in_use(
    state: PassState, group: ColocatedGroup, lacking: Collection[NodeId]
) -> NodeId | None:
    view, common = state.view, common_nodes(state.view, group)
    staying = [
        (task.node_id, task.status.state is TaskState.RUNNING)
        for task in tasks_in(view, group)
        if task.node_id is not None
        and task.is_live
        and not task.leaves
        and task.node_id not in lacking
        and task.node_id in common
        and _keeps_tasks(view.nodes[task.node_id])
    ]
    counts = Counter(node_id for node_id, _ in staying)
    running = Counter(node_id for node_id, runs in staying if runs)
    return min(
        counts, key=lambda node_id: (-running[node_id], -counts[node_id], node_id), default=None
    )


def _keeps_tasks(node: Node) -> bool:
    return node.state is not NodeState.DOWN and node.availability is not Availability.DRAIN


def first_node(state: PassState, group: ColocatedGroup, liked: Collection[NodeId]) -> NodeId | None:
    """Return the best node for a group that runs nowhere; None if no ready node suits all of it.

    Prefer the nodes in `liked`. They have data that binds no member, such as external volumes.
    Also prefer the nodes on which the other members have left such data.
    """
    common = common_nodes(state.view, group)
    ready = [node for node in state.candidates(group.members[0].task) if node.id in common]
    rows = (state.view.held_volumes.get(f"{name}.1") for name in group.names)
    liked = {*liked, *(row.node_id for row in rows if row is not None and row.node_id)}
    times = (pair for name in group.names for pair in rejections(state.view, name).items())
    rejected = dict(sorted(times))  # the latest time of each node
    unit = Unit(
        tasks=tuple(
            (member.name, member.task)
            for member in group.members
            for _ in range(member.replicas or 1)
        ),
        slots=frozenset((name, ANY_SLOT) for name in group.names),
    )
    occupancy = Occupancy(state, unit, {task.id for task in tasks_in(state.view, group)})

    def rank(node: Node) -> tuple[int, int, bool, int, bool, int, str]:
        load = occupancy.of(node.id)
        misfits = sum(1 for _ in fit(unit, node, load, CAPACITY))
        refusals = sum(1 for _ in fit(unit, node, load, BEYOND_CAPACITY))
        tasks = state.load_of(node.id).tasks
        rejected_ms = rejected.get(node.id, -1)
        return (
            refusals,
            misfits,
            node.is_unhealthy,
            rejected_ms,
            node.id not in liked,
            tasks,
            node.name,
        )

    best = min(ready, key=rank, default=None)
    return None if best is None else best.id
