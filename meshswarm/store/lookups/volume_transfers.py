"""Find the transfers that concern a volume, and the tasks that a transfer concerns."""

from collections.abc import Collection, Mapping, Sequence

from meshswarm.formats.placeholders import partly_filled
from meshswarm.ids import NodeId
from meshswarm.model.databases import program_of
from meshswarm.model.host_data import is_within, path_of
from meshswarm.model.service import TaskSpec
from meshswarm.model.standby import VolumeGroup
from meshswarm.model.task import Task, TaskState
from meshswarm.model.volume import MountKind
from meshswarm.model.volume_transfer import (
    BEGUN,
    TransferKind,
    TransferPhase,
    VolumeTransfer,
    retained_name,
    staged_name,
)
from meshswarm.store.lookups.standby import specs_standing_by
from meshswarm.store.lookups.volumes import name_for, slot_of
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
