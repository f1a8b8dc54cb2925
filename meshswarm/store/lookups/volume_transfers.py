"""Find the transfers of a volume and the tasks that they concern, and the source of a backup."""

from collections.abc import Collection, Mapping, Sequence

from meshswarm.errors import Conflict, Invalid, NotFound, Unavailable
from meshswarm.formats.placeholders import partly_filled
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.databases import program_of
from meshswarm.model.host_data import is_within, path_of
from meshswarm.model.node import NodeState
from meshswarm.model.service import Mode, TaskSpec
from meshswarm.model.task import Task, TaskState
from meshswarm.model.volume import HeldVolumes, MountKind
from meshswarm.model.volume_backup import BackupSource, BackupSpec
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.volume_transfer import (
    BEGUN,
    TransferKind,
    TransferPhase,
    VolumeTransfer,
    retained_name,
    staged_name,
)
from meshswarm.store.lookups.volume_groups import specs_standing_by
from meshswarm.store.lookups.volumes import name_for, places_of, refuse_path, refuse_slot, slot_of
from meshswarm.store.view import View


def unfinished(view: View) -> list[VolumeTransfer]:
    """Return the transfers that are not over, by id."""
    rows = (row for row in view.volume_transfers.values() if not row.phase.is_over)
    return sorted(rows, key=lambda row: row.id)


def transfer_using(view: View, node_id: NodeId, name: str) -> VolumeTransfer | None:
    """Return the transfer that needs this volume of the node, also as its staging volume."""
    for row in unfinished(view):
        if name in row.names and row.locks(node_id):
            return row
        own = tuple(
            named(other, row.id) for other in row.names for named in (staged_name, retained_name)
        )
        if node_id == row.target and name.removesuffix(BEGUN) in own:
            return row
    return None


def mounted_on(view: View, node_id: NodeId, spec: TaskSpec, service: str, slot: str) -> set[str]:
    """Return the named volumes and paths that a task of the slot mounts if it runs on the node."""
    values = {".Node.ID": node_id, ".Node.Hostname": name_of(view, node_id)}
    return {
        partly_filled(name_for(source, service, slot), values)
        for mount in spec.mounts
        if (source := mount.source if mount.kind is MountKind.VOLUME else path_of(mount))
    }


def tasks_using(view: View, node_id: NodeId, names: Collection[str]) -> list[Task]:
    """Return the node's tasks that mount one of these volumes and have not ended."""
    return [
        task
        for task in view.tasks_on(node_id)
        if not task.status.state.is_terminal
        and not mounted_on(
            view, node_id, view.spec_of(task).task, task.service_name, slot_of(task)
        ).isdisjoint(names)
    ]


def tasks_to_stop(view: View, row: VolumeTransfer) -> list[Task]:
    """Return the users of the volumes with their sidecars; in a move, also main containers."""
    return tasks_beside(view, row.source, row.names, with_mains=row.kind is TransferKind.MOVE)


def may_keep_running(view: View, node_id: NodeId, paths: Mapping[str, Sequence[str]]) -> bool:
    """Return whether the tasks' specs allow these files of volumes to be replaced while they run.

    A database's files belong together, and a mount of the file itself would keep the old content.
    """
    if not paths or node_id not in view.nodes:
        return False
    specs = [view.spec_of(task).task for task in tasks_using(view, node_id, paths)]
    all_specs = (view.spec_of(task).task for task in view.tasks_on(node_id) if task.is_live)
    mounted = [f"{x.source}/{x.subpath}" for spec in all_specs for x in spec.mounts]
    files = [f"{name}/{path}" for name, some in paths.items() for path in some]
    is_mounted = any(is_within(mount, file) for mount in mounted for file in files)
    return not (is_mounted or any(map(program_of, specs)))


def tasks_beside(
    view: View, node_id: NodeId, names: Collection[str], *, with_mains: bool
) -> list[Task]:
    """Return the node's users of these volumes with their sidecars, unless they have ended."""
    here = [task for task in view.tasks_on(node_id) if not task.status.state.is_terminal]
    found = {task.id for task in tasks_using(view, node_id, names)}
    pairs = [(task.id, task.network_task) for task in here if task.network_task is not None]
    if with_mains:
        pairs += [(main, sidecar) for sidecar, main in pairs]
    while more := {task_id for task_id, other in pairs if other in found} - found:
        found |= more
    return [task for task in here if task.id in found]


def specs_moved_by(view: View, row: VolumeTransfer) -> list[TaskSpec]:
    """Return the specs of the running tasks that a move has yet to stop."""
    return [view.spec_of(task).task for task in tasks_moved_by(view, row)]


def tasks_moved_by(view: View, row: VolumeTransfer) -> list[Task]:
    """Return the running tasks that a move has yet to stop."""
    if row.kind is not TransferKind.MOVE or row.phase is not TransferPhase.CHECKING:
        return []
    return [task for task in tasks_to_stop(view, row) if task.status.state is TaskState.RUNNING]


def specs_moving_to(view: View, node_id: NodeId) -> list[TaskSpec]:
    """Return the specs whose images a node must get before a move or a takeover."""
    rows = (row for row in unfinished(view) if row.target == node_id)
    moved = [spec for row in rows for spec in specs_moved_by(view, row)]
    return moved + specs_standing_by(view, node_id)


def is_being_restored(view: View, row: VolumeGroup) -> bool:
    """Return whether a backup is being put in place of a volume of the group."""
    return any(transfer_using(view, row.primary, name) for name in row.names)


def title_of(view: View, row: VolumeTransfer) -> str:
    """Return the transfer in words, such as `the move of shop_data from n1 to n2`."""
    source, target = name_of(view, row.source), name_of(view, row.target)
    where = f"from {source} to {target}" if row.kind is TransferKind.MOVE else f"on {source}"
    return f"the {row.kind.value} of {', '.join(row.names)} {where}"


def name_of(view: View, node_id: NodeId) -> str:
    """Return the node's name, or its id if it has left the cluster."""
    node = view.nodes.get(node_id)
    return node_id if node is None else node.name


# --- the node and the task that serve a volume's backup -------------------------------------------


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
