"""Find the dead workers that the cluster can forget. Pure."""

from collections.abc import Iterator

from meshswarm.ids import NodeId
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.store.lookups.standby_prospects import sets_keeping
from meshswarm.store.lookups.volumes import names_on
from meshswarm.store.view import View


def forgettable(view: View, after_ms: int, now_ms: int) -> Iterator[Node]:
    """Yield the workers that have been down for `after_ms` of log time, by name. 0 means never.

    Nodes stay if a task or a volume set needs them, or if they have volumes of a present service or
    job. Nodes of pools stay too: a pool would delete the host of a forgotten node.
    """
    if not after_ms:
        return
    for node in view.sorted_nodes():
        is_dead = node.state is NodeState.DOWN and node.role is NodeRole.WORKER
        if is_dead and now_ms - node.since_ms >= after_ms and not _is_needed(view, node.id):
            yield node


def _is_needed(view: View, node_id: NodeId) -> bool:
    if any(task.is_live for task in view.tasks_on(node_id)) or any(sets_keeping(view, node_id)):
        return True
    if any(one.node_id == node_id for pool in view.node_pools.values() for one in pool.state.nodes):
        return True
    return any(
        held.service in view.service_ids or held.service in view.job_ids
        for held in view.held_volumes.values()
        if names_on(held, node_id)
    )
