"""Read the rows of pools: whose token a host presents, and which nodes must never be removed."""

from meshswarm.ids import NodeId
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeRole
from meshswarm.model.node_pool import NodePool, PoolNode
from meshswarm.model.volume import MountKind
from meshswarm.store.lookups.volumes import names_on
from meshswarm.store.view import View


def holder_of(view: View, token_id: str) -> tuple[NodePool, PoolNode] | None:
    """Return the pool and the node for which a join token was made; None for other tokens."""
    for pool in view.node_pools.values():
        for node in pool.state.nodes:
            if token_id in node.token_ids:
                return pool, node
    return None


def why_kept(view: View, node_id: NodeId) -> str:
    """Return what the cluster would lose with this node, apart from capacity; empty if nothing.

    Stored logs replay by these rules, so new ones belong in `features.pools.decide.capacity`.
    """
    member, node = view.members.get(node_id), view.nodes.get(node_id)
    if (member and member.role is MemberRole.MANAGER and not member.is_removed) or (
        node and node.role is NodeRole.MANAGER
    ):
        return "it is a manager"
    if volumes := _volumes_on(view, node_id):
        return f"it holds the volume data of {min(volumes)}"
    for transfer in view.volume_transfers.values():
        if node_id in (transfer.source, transfer.target) and not transfer.phase.is_over:
            return "it takes part in a transfer of volumes"
    for job in view.jobs.values():
        backup = job.spec.service.backup
        if node is not None and backup is not None and backup.to == node.name:
            return f"it keeps the backups of {backup.volume}"
    for image in view.images.values():
        if [other for other in image.nodes if other in view.nodes] == [node_id]:
            return "it has the only copy of an image (`meshswarm image ls`)"
    return ""


def _volumes_on(view: View, node_id: NodeId) -> list[str]:
    """Return the services with volumes on the node, also those that are not recorded yet."""
    held = [
        row.service
        for row in view.held_volumes.values()
        if names_on(row, node_id) or (row.node_id == node_id and row.unnamed_of in view.services)
    ]
    tasks = (view.tasks[task_id] for task_id in view.tasks_by_node.get(node_id, ()))
    return held + [
        task.service_name
        for task in tasks
        if not task.status.state.is_terminal
        and (
            task.status.has_unnamed_volumes
            or any(mount.kind is MountKind.VOLUME for mount in view.spec_of(task).task.mounts)
        )
    ]
