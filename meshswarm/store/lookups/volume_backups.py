"""Find the node that has a volume's data, and the task in which a backup's command runs."""

from meshswarm.errors import Conflict, Invalid, NotFound, Unavailable
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.node import NodeState
from meshswarm.model.service import Mode
from meshswarm.model.task import TaskState
from meshswarm.model.volume import HeldVolumes
from meshswarm.model.volume_backup import BackupSource, BackupSpec
from meshswarm.store.lookups.volume_transfers import name_of, tasks_using, title_of, transfer_using
from meshswarm.store.lookups.volumes import places_of, refuse_path, refuse_slot
from meshswarm.store.view import View


class NodeDown(Conflict):
    """A node that a backup needs is down. Scheduled backups wait a while for its return."""


def holders(view: View, volume: str) -> list[NodeId]:
    """Return the nodes that have the volume of a slot; without any, those whose tasks mount it."""
    held = {places_of(row).get(volume) for row in view.held_volumes.values()}
    found = sorted(node_id for node_id in held if node_id is not None)
    return found or [
        node_id for node_id in sorted(view.nodes) if tasks_using(view, node_id, [volume])
    ]


def present_holders(view: View, volume: str) -> list[NodeId]:
    """Return the holders without those of slots that were scaled away, if any other is left."""
    rows = (row for row in view.held_volumes.values() if not _is_scaled_away(view, row))
    held = {places_of(row).get(volume) for row in rows}
    return sorted(filter(None, held)) or holders(view, volume)


def _is_scaled_away(view: View, row: HeldVolumes) -> bool:
    """Return whether the service has all its replicas in other slots than that of the row."""
    service = view.service_named(row.service)
    if service is None or service.spec.mode is not Mode.REPLICATED:
        return False
    filled = {str(task.slot) for task in view.tasks_of(service.id) if task.is_live}
    return row.slot not in filled and len(filled) >= service.spec.replicas


def is_lost(view: View, node_id: NodeId) -> bool:
    """Return whether the node is down or has left the cluster."""
    return node_id not in view.nodes or view.nodes[node_id].state is NodeState.DOWN


def node_with(
    view: View, volume: str, named: str | None, option: str, *, to_act: bool = False
) -> NodeId:
    """Return the named node, or the only one with the volume. Users name one with `option`."""
    refuse_path(volume)
    found = [view.find_node(named, to_act=to_act).id] if named else holders(view, volume)
    if not found:
        refuse_slot(view, volume)
        raise NotFound(
            f"no task has used a volume {volume}; if that is its name, say its node with {option}",
            hint="meshswarm volume ls",
        )
    if len(found) > 1:
        names = ", ".join(sorted(name_of(view, node_id) for node_id in found))
        raise Invalid(f"each of {names} has a volume {volume}: choose one with {option}")
    return found[0]


def source_of(view: View, spec: BackupSpec, option: str, *, to_act: bool = False) -> BackupSource:
    """Return the request for this backup. Raises `Unavailable` for obstacles that may pass soon."""
    refuse_path(spec.volume)
    used = [] if spec.node else present_holders(view, spec.volume)
    if len(used) == 1:
        node_id = used[0]
    else:
        node_id = node_with(view, spec.volume, spec.node, option, to_act=to_act)
    if is_lost(view, node_id):
        refusal = NodeDown if node_id in view.nodes else Conflict
        raise refusal(f"{spec.volume} is on {name_of(view, node_id)}, which is down")
    if (transfer := transfer_using(view, node_id, spec.volume)) is not None:
        raise Unavailable(
            f"{title_of(view, transfer)} is not finished", hint="meshswarm volume moves"
        )
    task_id = task_for(view, node_id, spec) if spec.before else None
    return BackupSource(node_id=node_id, volume=spec.volume, before=spec.before, task_id=task_id)


def keeper_of(view: View, spec: BackupSpec, source: NodeId) -> NodeId:
    """Return the node that keeps the backups. Raises `Conflict` if it cannot."""
    if spec.to is None:
        return source
    node = view.node_named(spec.to)
    if node is None:
        raise Conflict(f"{spec.to}, which should keep the backup, is not a node of the cluster")
    if is_lost(view, node.id):
        raise NodeDown(f"{spec.to}, which should keep the backup, is down")
    return node.id


def task_for(view: View, node_id: NodeId, spec: BackupSpec) -> TaskId:
    """Return the task in which the command before the backup runs."""
    running = {
        task.service_name: task.id
        for task in tasks_using(view, node_id, [spec.volume])
        if task.status.state is TaskState.RUNNING and spec.service in (None, task.service_name)
    }
    if not running:
        of = f" of {spec.service}" if spec.service else ""
        raise Unavailable(
            f"the command before the backup cannot run: no task{of} runs with {spec.volume} on "
            f"{name_of(view, node_id)}"
        )
    if len(running) > 1:
        raise Invalid(f"{', '.join(sorted(running))} use {spec.volume}: choose one with --service")
    return next(iter(running.values()))
