"""Choose the one node of a group: where its data is, else where it runs, else where it all fits."""

from collections import Counter
from collections.abc import Collection, Sequence

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.filters import filters_by_load, first_refusal, keeps_company
from meshswarm.control.scheduling.loads import more_of
from meshswarm.control.ties.finding import Group
from meshswarm.control.ties.groups import common_nodes, tasks_in
from meshswarm.ids import NodeId
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.task import Reason, Task, TaskState

_LACKING = (Reason.NETWORK_FAILED, Reason.MOUNT_FAILED)
"""The reasons with which a node rejects a task because it lacks a network or a path."""


def node_in_use(state: PassState, group: Group) -> NodeId | None:
    """Return the node where most of the group's tasks run and can stay; None if there is none.

    The node holds for the whole pass, which places the group's further tasks there.
    """
    known = state.group_nodes.get(group.names[0])
    if known is not None and known[0] is group:
        return known[1]
    if (found := _node_in_use(state, group)) is not None:
        state.group_nodes[group.names[0]] = group, found
    return found


def _node_in_use(state: PassState, group: Group) -> NodeId | None:
    tasks, common = list(tasks_in(state.view, group)), common_nodes(state.view, group)
    lacking = _rejections(tasks)
    counts = Counter(
        task.node_id
        for task in tasks
        if task.node_id is not None
        and task.is_live
        and not task.leaves
        and task.node_id not in lacking
        and task.node_id in common
        and _keeps_tasks(state.view.nodes[task.node_id])
    )
    return min(counts, key=lambda node_id: (-counts[node_id], node_id), default=None)


def _keeps_tasks(node: Node) -> bool:
    return node.state is not NodeState.DOWN and node.availability is not Availability.DRAIN


def _rejections(tasks: Sequence[Task]) -> dict[NodeId, int]:
    """Return the nodes that have rejected a member and run none, each with the time of that task.

    A network that was made by hand may exist on one node only. The group tries one after another.
    """
    working = {t.node_id for t in tasks if t.is_live and t.status.state is TaskState.RUNNING}
    found: dict[NodeId, int] = {}
    for task in tasks:
        is_rejected = task.status.state is TaskState.REJECTED and task.status.reason in _LACKING
        if is_rejected and task.node_id is not None and task.node_id not in working:
            found[task.node_id] = max(found.get(task.node_id, 0), task.created_at_ms)
    return found


def first_node(state: PassState, group: Group, liked: Collection[NodeId]) -> NodeId | None:
    """Return the best node for a group that runs nowhere; None if no ready node suits all of it.

    `liked` are nodes with data for which no member would wait, such as external volumes. The
    nodes on which the other members have left such data count too.
    """
    common = common_nodes(state.view, group)
    ready = [node for node in state.candidates(group.members[0].task) if node.id in common]
    rows = (state.view.held_volumes.get(f"{name}.1") for name in group.names)
    liked = {*liked, *(row.node_id for row in rows if row is not None and row.node_id)}
    rejected = _rejections(list(tasks_in(state.view, group)))

    def rank(node: Node) -> tuple[int, int, bool, int, str]:
        misfits, tasks = _misfits(state, group, node), state.load_of(node.id).tasks
        return misfits, rejected.get(node.id, -1), node.id not in liked, tasks, node.name

    best = min(ready, key=rank, default=None)
    return None if best is None else best.id


def _misfits(state: PassState, group: Group, node: Node) -> int:
    """Return how many members would find no room if the group's tasks all came to the node."""
    own = [task.id for task in tasks_in(state.view, group) if task.node_id == node.id]
    load, misfits = state.load_without(node.id, own), 0
    for spec in group.members:
        checks = [check for check in filters_by_load(spec.task) if check is not keeps_company]
        more = more_of(spec.task, spec.name)
        if spec.replicas > 1:
            load = load.plus(more, times=spec.replicas - 1)
        misfits += first_refusal(checks, node, spec.task, load, spec.name) is not None
        load = load.plus(more)
    return misfits
