"""Know the volumes of each host: which ones a task mounts, and which node has the data of a slot.

`note_volumes` records which volumes tasks have used, and the store remembers that until a user
forgets the volumes. `homes` decides where a slot may start because of them. A path of the host to
which a task writes counts as a volume, and has its path as its name.
"""

from meshswarm.control.colocation.groups import data_of, group_of, tasks_named
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.sidecars import sidecars_of
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.host_data import data_paths, is_shared
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.service import Service, ServiceSpec, TaskSpec
from meshswarm.model.task import DesiredState, Reason, Task, TaskState
from meshswarm.model.volume import OF_COMPOSE, DatabaseUse, HeldVolumes, LostNode, MountKind
from meshswarm.store.commands import SetDesired
from meshswarm.store.lookups.databases import database_use
from meshswarm.store.lookups.restored import awaits_restore
from meshswarm.store.lookups.volumes import (
    name_for,
    names_on,
    owner_of,
    places_of,
    retains_unnamed,
    slot_of,
    unnamed_of_removed,
)
from meshswarm.store.topics.volumes import HoldVolumes
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, managers_know
from meshswarm.store.view import Key, Table, View

MAX_REMOVED = 100
"""How many removed services of one name leave their unnamed volumes."""

MOST_NOTED = 1_000
"""How many slots' volumes are recorded in one pass; the next pass records the others."""

REFUSAL_MS = 60_000
"""A database that fails this soon after its start may have refused its data, or made none."""


def volumes_of(spec: TaskSpec) -> dict[str, bool]:
    """Return the volumes of its host that a task mounts, and whether the slot waits for each.

    The slot does not wait for an external volume. A node that lacks it refuses to start the task,
    so no task starts on an empty one.
    """
    return {
        mount.source: not mount.external
        for mount in spec.mounts
        if mount.kind is MountKind.VOLUME and mount.source and not is_shared(mount)
    }


def writes_data(spec: ServiceSpec) -> bool:
    """Return whether the service writes a volume or a path that binds it to its node."""
    written = {mount.source for mount in spec.task.mounts if not mount.read_only}
    has_data = data_paths(spec) or written & volumes_of(spec.task).keys()
    return bool(has_data) and not spec.mode.is_global


def volumes_for(spec: TaskSpec, service: str, slot: str) -> dict[str, bool]:
    """Return the volumes as `volumes_of` does, with the names that they have for this slot.

    `service` is the name of the task's service.
    """
    return {name_for(name, service, slot): waits for name, waits in volumes_of(spec).items()}


def data_for(service: ServiceSpec, spec: TaskSpec, slot: str) -> dict[str, bool]:
    """Return the volumes as `volumes_for` does, and the host's paths in which the task keeps data.

    With `on_lost_node: empty`, a slot prefers the node of its paths, but never waits for it.
    """
    waits = service.on_lost_node is LostNode.WAIT
    paths = {name_for(path, service.name, slot): waits for path in data_paths(service, spec)}
    return volumes_for(spec, service.name, slot) | paths


def contested_volumes(old: TaskSpec, new: TaskSpec, service: str, slot: str) -> set[str]:
    """Return the volumes that two tasks of a slot both mount, and that one of them may write."""
    mounts = (mount for mount in (*old.mounts, *new.mounts) if mount.source and not mount.read_only)
    written = {name_for(mount.source or "", service, slot) for mount in mounts}
    both = volumes_for(old, service, slot).keys() & volumes_for(new, service, slot).keys()
    return both & written


# --- recording ----------------------------------------------------------------------------------


def note_volumes(state: PassState, dirty: frozenset[Key] | None) -> None:
    """Record which volumes the tasks that ran have used, unless that is known."""
    noted = 0
    for task in _tasks_with_volumes(state.view, dirty):
        command = _news(state.view, task) or _renewal(state.view, task)
        if command is None:
            continue
        if noted >= MOST_NOTED:
            state.revisit.add((Table.TASKS, task.id))
            state.wake(state.now_ms)
            continue
        state.do(command)
        noted += 1


def _tasks_with_volumes(view: View, dirty: frozenset[Key] | None) -> list[Task]:
    """Return the changed tasks that have volumes, oldest placement first."""
    tasks = view.tasks
    if dirty is None or _has_manager(view, dirty):
        found = list(tasks.values())
    else:
        found = [
            tasks[TaskId(key)] for table, key in dirty if table is Table.TASKS and key in tasks
        ]
    found = [t for t in found if t.status.has_unnamed_volumes or view.spec_of(t).task.mounts]
    return sorted(found, key=_age)


def _has_manager(view: View, dirty: frozenset[Key]) -> bool:
    """Return whether a manager's row has changed.

    The manager may have been the last one of an earlier release. Until all were upgraded, new
    attributes were not recorded, so all tasks must be looked at.
    """
    rows = (view.nodes.get(NodeId(key)) for table, key in dirty if table is Table.NODES)
    return any(row is not None and row.role is NodeRole.MANAGER for row in rows)


def _age(task: Task) -> tuple[int, str]:
    return (task.fencing.index, task.id)


def _news(view: View, task: Task) -> HoldVolumes | None:
    """Return the command that records the volumes that the task has used.

    Return None if the task never ran, or if its volumes are recorded already.
    """
    service = view.services.get(task.service_id)
    has_run = task.status.state is TaskState.RUNNING or task.status.started_at_ms is not None
    if task.node_id is None or not has_run:
        return None
    slot = slot_of(task)
    spec = view.spec_of(task).task
    names = frozenset(
        data_for(service.spec, spec, slot)
        if service
        else volumes_for(spec, task.service_name, slot)
    )
    unnamed_of = service.id if service and task.status.has_unnamed_volumes else None
    if spec.is_one_off:  # it binds only the volumes that it is the first to use
        rows, unnamed_of = view.held_volumes.values(), None
        names = names.difference(*(names_on(row, task.node_id) for row in rows))
    if not names and unnamed_of is None:
        return None
    owner = owner_of(view, service) if service else _former_owner(view, task)
    held = view.held_volumes.get(f"{owner}.{slot}")
    elsewhere: dict[str, NodeId] = {}
    database = _database(view, task, held.database if held else None)
    if held is not None:
        if task.fencing.index < held.placed_at:
            return None
        names |= names_on(held, task.node_id)
        is_same = (held.node_id, held.unnamed_of) == (task.node_id, task.service_id)
        if is_same and (service is None or task.status.state is not TaskState.RUNNING):
            unnamed_of = task.service_id  # the status of an ended task may not show its volumes
        # Volumes that the slot no longer uses keep their data, and a user may return to them.
        elsewhere = {name: on for name, on in places_of(held).items() if name not in names}
        known = (held.node_id, frozenset(held.names), held.unnamed_of, held.elsewhere)
        if known == (task.node_id, names, unnamed_of, elsewhere) and database == held.database:
            return None
    return HoldVolumes(
        service=owner,
        slot=slot,
        node_id=task.node_id,
        names=tuple(sorted(names)),
        unnamed_of=unnamed_of,
        elsewhere=elsewhere,
        unnamed_left={} if held is None else _unnamed_left(view, held, task),
        unnamed_removed=() if held is None else _unnamed_removed(view, held),
        database=database,
        placed_at=task.fencing.index,
    )


def _database(view: View, task: Task, known: DatabaseUse | None) -> DatabaseUse | None:
    """Return how the slot's database is known to start, now that this task has run."""
    spec, status = view.spec_of(task).task, task.status
    if spec.is_one_off or task.service_id not in view.services:
        return known
    use = database_use(view, spec)
    if task.is_healthy:
        return use
    is_early = status.since_ms - (status.started_at_ms or 0) < REFUSAL_MS
    return None if status.state is TaskState.FAILED and is_early and use == known else known


def _unnamed_removed(view: View, held: HeldVolumes) -> tuple[tuple[NodeId, ServiceId], ...]:
    """Return the removed services whose unnamed volumes the slot's next row must remember."""
    is_known = managers_know(view, WITH_SAFE_DEFAULTS)
    return tuple(unnamed_of_removed(view, held)[-MAX_REMOVED:]) if is_known else ()


def _unnamed_left(view: View, held: HeldVolumes, task: Task) -> dict[NodeId, ServiceId]:
    """Return the nodes that retain unnamed volumes of the slot, now that this task has run."""
    found = {on: of for on, of in held.unnamed_left.items() if of == task.service_id}
    has_moved = held.node_id != task.node_id and (
        retains_unnamed(view, held) or _has_left_by_update(view, held, task)
    )
    if has_moved and held.node_id and held.unnamed_of == task.service_id:
        found[held.node_id] = task.service_id
    used = task.node_id if task.status.has_unnamed_volumes else None
    return {on: of for on, of in found.items() if on != used and on in view.nodes}


def _has_left_by_update(view: View, held: HeldVolumes, task: Task) -> bool:
    """Return whether the slot has left its node with a new revision, and may not start empty."""
    service = view.services.get(task.service_id)
    if held.node_id is None or service is None or service.spec.on_lost_node is LostNode.EMPTY:
        return False
    rows = (row for row in view.tasks_on(held.node_id) if row.service_id == task.service_id)
    revisions = {row.revision for row in rows if row.slot == task.slot}
    return bool(task.slot and revisions) and task.revision not in revisions


def _renewal(view: View, task: Task) -> SetDesired | None:
    """Return the command that replaces a task if its slot's data was forgotten before its start.

    The store records no volumes of a task that was placed before that, so its new data would bind
    nobody. The successor is placed later.
    """
    service = view.services.get(task.service_id)
    if service is None or task.node_id is None or task.status.state >= TaskState.RUNNING:
        return None
    held = view.held_volumes.get(f"{owner_of(view, service)}.{slot_of(task)}")
    if held is None or task.fencing.index >= held.placed_at or not was_forgotten(view, held.key):
        return None
    names = data_for(service.spec, view.spec_of(task).task, held.slot).keys()
    if not task.is_live or is_lost(view, task.node_id) or names <= names_on(held, task.node_id):
        return None
    # With this reason, even a task whose restart condition is none gets a successor.
    return SetDesired(task_id=task.id, desired=DesiredState.SHUTDOWN, reason=Reason.VOLUME_TRANSFER)


def _former_owner(view: View, task: Task) -> str:
    """Return the owner of the volumes of a task whose service has been removed.

    A run of a job is a service called `JOB-NUMBER`; its volumes belong to the job.
    """
    job = task.service_name.rpartition("-")[0]
    return job if job in view.job_ids else task.service_name


def tasks_of_forgotten(view: View, changed: frozenset[Key]) -> frozenset[Key]:
    """Return the tasks of services whose volumes a user has forgotten: they may go elsewhere."""
    found: set[Key] = set()
    for table, key in changed:
        if table is not Table.HELD_VOLUMES or not was_forgotten(view, key):
            continue
        found |= {(Table.TASKS, task.id) for task in tasks_named(view, key.rpartition(".")[0])}
    return frozenset(found)


def was_forgotten(view: View, key: str) -> bool:
    """Return whether a user wrote the row last, not a controller.

    Such a row has its own log index in `placed_at`.
    """
    held = view.held_volumes.get(key)
    return held is None or held.placed_at >= held.version


def held_by(view: View, task: Task) -> tuple[str, ...]:
    """Return the volumes that keep a task on its node, including those of its sidecars and group.

    The slot's name stands for its unnamed volumes. These keep the task there only until the node is
    down.
    """
    service = view.services.get(task.service_id)
    if service is None or task.node_id is None or not view.held_volumes:
        return ()
    found = _held(view, task, service, view.spec_of(task).task)
    for sidecar in sidecars_of(view, task.service_name):
        found += _held(view, task, sidecar, sidecar.spec.task)
    if (group := group_of(view, service)) is not None:
        found += tuple(data_of(view, group).get(task.node_id, ()))
    return tuple(dict.fromkeys(found))


def _held(view: View, task: Task, service: Service, spec: TaskSpec) -> tuple[str, ...]:
    """Return the volumes that the same slot of `service` has on the task's node."""
    held = view.held_volumes.get(f"{owner_of(view, service)}.{slot_of(task)}")
    if held is None or task.node_id is None or is_given_up(view, service, task.node_id):
        return ()
    volumes = data_for(service.spec, spec, held.slot)
    names = tuple(name for name in sorted(names_on(held, task.node_id)) if volumes.get(name))
    is_unnamed = (
        held.unnamed_of in (service.id, OF_COMPOSE)
        and held.node_id == task.node_id
        and not is_lost(view, task.node_id)
    )
    return (*names, held.key) if is_unnamed else names


def is_given_up(view: View, service: Service, node_id: NodeId) -> bool:
    """Return whether the service starts with empty volumes because the node that has them is
    lost. In a restored cluster, it waits for its data like any other service."""
    starts_empty = service.spec.on_lost_node is LostNode.EMPTY and is_lost(view, node_id)
    return starts_empty and not awaits_restore(view, node_id)


def is_lost(view: View, node_id: NodeId) -> bool:
    """Return whether the node is down, or has left the cluster."""
    node = view.nodes.get(node_id)
    return node is None or node.state is NodeState.DOWN
