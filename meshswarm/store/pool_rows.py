"""Read the rows of pools: whose token a host presents, and which nodes must never be removed."""

from meshswarm.ids import NodeId
from meshswarm.model.member import MemberRole
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.model.node_pool import NodePool, PoolNode
from meshswarm.model.volume import MountKind
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.store.view import View
from meshswarm.store.volume_rows import names_on


def holder_of(view: View, token_id: str) -> tuple[NodePool, PoolNode] | None:
    """Return the pool and the node for which a join token was made; None for other tokens."""
    for pool in view.node_pools.values():
        for one in pool.state.nodes:
            if token_id in one.token_ids:
                return pool, one
    return None


def why_kept(view: View, node_id: NodeId) -> str:
    """Return what the cluster would lose with this node, apart from room; empty if nothing."""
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
    for backup in _backups(view):
        if node and node.name == (backup.to or backup.node):
            return f"it keeps the backups of {backup.volume}"
        if node and node.name == backup.node:
            return f"the backups of {backup.volume} are made from it"
    for image in view.images.values():
        others = (view.nodes.get(one) for one in image.nodes if one != node_id)
        if node and node_id in image.nodes and not any(map(_is_up, others)):
            return f"no other node that is up has the image {image.title}"
    return ""


def job_on(view: View, node_id: NodeId) -> str:
    """Return the name of a job that runs on the node; empty if none does."""
    tasks = view.tasks_on(node_id)
    return next(
        (one.service_name for one in tasks if one.is_live and one.service_id in view.runs), ""
    )


def _is_up(node: Node | None) -> bool:
    return node is not None and node.state is not NodeState.DOWN


def _backups(view: View) -> list[BackupSpec]:
    """Return the scheduled backups, and those under way, whose job may have changed since."""
    specs = [job.spec.service for job in view.jobs.values()]
    running = (one for one, run in view.runs.items() if not run.phase.is_over)
    specs += (view.services[one].spec for one in running if one in view.services)
    return [spec.backup for spec in specs if spec.backup is not None]


def _volumes_on(view: View, node_id: NodeId) -> list[str]:
    """Return the services with volumes on the node, also those that are not recorded yet."""
    held = [
        row.service
        for row in view.held_volumes.values()
        if names_on(row, node_id) or (row.node_id == node_id and row.unnamed_of in view.services)
    ]
    tasks = (view.tasks[one] for one in view.tasks_by_node.get(node_id, ()))
    return held + [
        task.service_name
        for task in tasks
        if not task.status.state.is_terminal
        and (
            task.status.has_unnamed_volumes
            or any(mount.kind is MountKind.VOLUME for mount in view.spec_of(task).task.mounts)
        )
    ]
