"""Decide which nodes a pool must keep. Pure.

The store refuses some steps too, but its rules cannot grow: a log must replay as it was applied.
So further rules belong here, and the leader checks them before it proposes a step.
"""

from meshswarm.errors import Conflict
from meshswarm.ids import NodeId
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.node_pool import PoolNode, PoolPhase
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.store.lookups.pools import why_kept
from meshswarm.store.lookups.standby import sorted_groups
from meshswarm.store.topics.pools import StepPool
from meshswarm.store.view import View


def why_node_stays(view: View, node_id: NodeId) -> str:
    """Return what the cluster would lose with this node, apart from capacity; empty if nothing."""
    node = view.nodes.get(node_id)
    held = node and (
        _backups_on(view, node) or _last_image_on(view, node) or _volume_group_on(view, node)
    )
    return held or why_kept(view, node_id)


def job_on(view: View, node_id: NodeId) -> str:
    """Return the name of a job that runs on the node; empty if none does."""
    tasks = view.tasks_on(node_id)
    return next(
        (task.service_name for task in tasks if task.is_live and task.service_id in view.runs), ""
    )


def check_step(view: View, step: StepPool) -> None:
    """Raise `Conflict` if the step, decided on an older view, gives up a node that has to stay."""
    pool = view.node_pools.get(step.name)
    before = {member.name: member for member in pool.state.nodes} if pool else {}
    for node in step.state.nodes:
        old = before.get(node.name)
        if old is not None and old.phase is not node.phase:
            _check_move(view, old, node.phase)


def _check_move(view: View, member: PoolNode, phase: PoolPhase) -> None:
    node = view.nodes.get(member.node_id) if member.node_id else None
    if node is None or phase not in (PoolPhase.DRAINING, PoolPhase.REMOVING):
        return
    if why := why_node_stays(view, node.id):
        raise Conflict(f"{member.name} has to stay: {why}")
    if phase is PoolPhase.DRAINING:
        if job := job_on(view, node.id):
            raise Conflict(f"{member.name} has to stay: it runs the job {job}")
    elif (
        _is_up(node) and not member.phase.is_coming and node.availability is not Availability.DRAIN
    ):
        raise Conflict(f"{member.name} is {node.state.value}, and not drained")


def _backups_on(view: View, node: Node) -> str:
    for backup in _backups(view):
        if node.name == (backup.to or backup.node):
            return f"it keeps the backups of {backup.volume}"
        if node.name == backup.node:
            return f"the backups of {backup.volume} are made from it"
    return ""


def _volume_group_on(view: View, node: Node) -> str:
    rows = (row for row in sorted_groups(view) if row.primary == node.id or row.standby(node.id))
    return next((f"it has {row.title} or its standby copy" for row in rows if row.names), "")


def _backups(view: View) -> list[BackupSpec]:
    """Return the scheduled backups, and those under way, whose job may have changed since."""
    specs = [job.spec.service for job in view.jobs.values()]
    running = (service_id for service_id, run in view.runs.items() if not run.phase.is_over)
    specs += (
        view.services[service_id].spec for service_id in running if service_id in view.services
    )
    return [spec.backup for spec in specs if spec.backup is not None]


def _last_image_on(view: View, node: Node) -> str:
    for image in view.images.values():
        others = (view.nodes.get(node_id) for node_id in image.nodes if node_id != node.id)
        if node.id in image.nodes and not any(map(_is_up, others)):
            return f"no other node that is up has the image {image.title}"
    return ""


def _is_up(node: Node | None) -> bool:
    return node is not None and node.state is not NodeState.DOWN
