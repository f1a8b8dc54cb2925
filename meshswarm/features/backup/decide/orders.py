"""Decide when a backup or a daily snapshot is due, and what each node saves for a backup."""

from collections.abc import Callable, Iterable, Iterator, Sequence

from attrs import evolve

from meshswarm.errors import Conflict, Unavailable
from meshswarm.formats import cron
from meshswarm.ids import NodeId
from meshswarm.model.backup import BackupPlan, Part, PartKind, trial_name
from meshswarm.model.backup_messages import SaveOrder, TaskCommand
from meshswarm.model.databases import POSTGRES, database_of
from meshswarm.model.entry import ENTRY
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.service import Mode, RuntimeKind
from meshswarm.model.task import TaskState
from meshswarm.model.volume import HeldVolumes
from meshswarm.model.volume_backup import TIMEOUT_S
from meshswarm.model.volume_group import KeptSnapshot, VolumeGroup
from meshswarm.model.wal import Archive
from meshswarm.store.lookups.archives import archived
from meshswarm.store.lookups.backups import (
    Data,
    data_in,
    dump_of,
    excluded_by,
    is_disposable,
    newest_with,
    spec_named,
)
from meshswarm.store.lookups.streams import archives_in, newest_base
from meshswarm.store.lookups.volume_groups import group_among, is_switching, sorted_groups
from meshswarm.store.lookups.volume_transfers import (
    is_lost,
    name_of,
    task_for,
    tasks_using,
    title_of,
    transfer_using,
)
from meshswarm.store.topics.volume_groups import DropSnapshot, KeepSnapshot
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, managers_know
from meshswarm.store.view import View

RETURN_MS = 60_000
"""A backup waits for a node that went down less than this long ago."""


def next_backup_ms(view: View, plan: BackupPlan) -> int | None:
    """Return when the schedule starts the next backup. A missed time lies in the past."""
    last_ms = max((row.started_at_ms for row in view.backups.values()), default=0)
    return _next(plan, plan.schedule, last_ms)


def next_drill_ms(plan: BackupPlan) -> int | None:
    """Return when the schedule starts the next drill."""
    return _next(plan, plan.drills, plan.drilled_at_ms)


def _next(plan: BackupPlan, schedule: str, last_ms: int) -> int | None:
    if plan.is_held or not (plan.is_enabled and schedule):
        return None
    return next(cron.fires_after(schedule, plan.timezone, max(last_ms, plan.since_ms)), None)


def connected(data: Iterable[Data], links: Callable[[Data], Iterable[str]]) -> list[list[Data]]:
    """Group the data. Items of one node form a group if they share a slot or are co-located."""
    groups: list[tuple[set[tuple[NodeId | None, str]], list[Data]]] = []
    for item in data:
        marks = {(item.node_id, mark) for mark in (*item.slots, *links(item))}
        joined = [group for group in groups if group[0] & marks]
        groups = [group for group in groups if not group[0] & marks]
        members = [other for _, others in joined for other in others]
        groups.append((marks.union(*(known for known, _ in joined)), [*members, item]))
    return [members for _, members in groups]


def volume_groups_with(view: View, data: Data) -> list[str]:
    """Return the id of the volume group that has this data, if there is one."""
    row = group_among(view, [data.name], [data.node_id]) if data.node_id else None
    return [row.id] if row else []


def to_save(view: View) -> list[list[Data]]:
    """Return the data of the next backup, in groups that are read together.

    The data of a removed service is saved only if it was before, since it may have been excluded.
    """
    data = (data for data in data_in(view) if not data.is_excluded and not _is_left(view, data))
    wanted = (item for item in data if item.services or newest_with(view, [item]))
    return connected(wanted, lambda name: volume_groups_with(view, name))


def _is_left(view: View, data: Data) -> bool:
    """Return whether the data lies on a lost node, and no slot could wait for it elsewhere."""
    is_global = all(slot.endswith(f".{data.node_id}") for slot in data.slots)
    is_down = data.node_id is not None and is_lost(view, data.node_id)
    return is_down and (is_global or not data.services)


def part_of(data: Data) -> Part:
    """Return the part for this data, before it is saved."""
    return Part(kind=PartKind.DATA, name=data.name, node=data.node, slots=data.slots)


def reader_of(view: View, data: Data) -> NodeId:
    """Return the node that reads the data. Raises `Unavailable` for obstacles that may pass."""
    if data.node_id is None:
        for node in view.sorted_nodes():
            tasks = () if is_lost(view, node.id) else tasks_using(view, node.id, [data.name])
            if any(task.status.state is TaskState.RUNNING for task in tasks):
                return node.id
        raise Conflict("it is on shared storage, and no running task has it mounted")
    if is_lost(view, data.node_id):
        lost = view.nodes.get(data.node_id)
        may_return = lost is not None and view.clock_ms - lost.since_ms < RETURN_MS
        raise (Unavailable if may_return else Conflict)("the node is down")
    if (transfer := transfer_using(view, data.node_id, data.name)) is not None:
        raise Unavailable(f"{title_of(view, transfer)} is not finished")
    row = group_among(view, [data.name], [data.node_id])
    if row is not None and (is_switching(row) or not (row.is_ready or row.obstacle)):
        raise Unavailable(f"{row.title} is being moved or set up")
    return data.node_id


def with_data(view: View, order: SaveOrder, data: Data, node_id: NodeId) -> SaveOrder:
    """Add the data to a node's order. Raises `Unavailable` if its dump cannot be made now."""
    if (dump := dump_of(view, data.name)) is not None and dump.before:
        jobs = (job.spec.service for job in view.jobs.values())
        timeout_s = (
            next(spec.active_deadline_s for spec in jobs if spec.backup == dump) or TIMEOUT_S
        )
        task_id = task_for(view, node_id, dump)
        command = TaskCommand(task_id=task_id, argv=dump.before, timeout_s=timeout_s)
        before, rebuilt = {**order.before, data.name: command}, (*order.rebuilt, *dump.rebuilds)
        order = evolve(order, before=before, rebuilt=rebuilt)
    row = group_among(view, [data.name], [node_id])
    specs = filter(None, (spec_named(view, name) for name in data.services))
    is_postgres = any(database_of(spec.task) == POSTGRES for spec in specs)
    database = archived(view).get(data.name) if is_postgres else None
    if database and database.row and database.node_id == node_id:
        order = evolve(order, archives={**order.archives, data.name: database.row})
    if row is not None and row.is_ready and not row.policy.streams:
        order = evolve(order, volume_groups={**order.volume_groups, data.name: row.id})
    elif (row is not None and row.is_ready) or data.name in order.archives:
        base = newest_base(view, archives_in(view).get(data.name, Archive()))
        order = evolve(order, streamed={**order.streamed, data.name: base[1] if base else None})
    if data.skipped:
        order = evolve(order, skipped={**order.skipped, data.name: data.skipped})
    return evolve(order, parts=(*order.parts, part_of(data)))


def with_unnamed(view: View) -> dict[str, HeldVolumes]:
    """Return the slots whose unnamed volumes are saved, by the names of their services.

    Only services with one replica count, which is how databases usually run.
    """
    found = {}
    for held in view.held_volumes.values():
        service = view.services.get(held.unnamed_of) if held.unnamed_of else None
        if service is None or held.node_id is None or is_lost(view, held.node_id):
            continue
        spec = service.spec
        is_single = spec.mode is Mode.REPLICATED and spec.replicas <= 1 and held.slot == "1"
        if is_single and not is_disposable(spec) and spec.name != ENTRY:
            found[spec.name] = held
    return found


def never_saved(view: View) -> list[str]:
    """Return the services whose unnamed volumes no backup saves. Jobs and drills keep no data."""
    services = view.services.values()
    lasting = {x.id for x in services if not (x.spec.mode.is_job or is_disposable(x.spec))}
    names = {held.service for held in view.held_volumes.values() if held.unnamed_of in lasting}
    trials = {trial_name(trial, row.id) for row in view.restores.values() for trial in row.trials}
    return sorted(names - with_unnamed(view).keys() - trials)


def unnamed_orders(view: View, blank: SaveOrder) -> Iterator[tuple[NodeId, SaveOrder]]:
    """Yield an order for each slot of `with_unnamed`, with its node."""
    for name, held in sorted(with_unnamed(view).items()):
        assert held.node_id is not None, "unnamed volumes have a node"
        node = name_of(view, held.node_id)
        part = Part(kind=PartKind.DATA, name=held.key, node=node, slots=(held.key,))
        paths = (
            pattern[1:]
            for pattern in excluded_by(view.find_service(name).spec)
            if pattern[0] == ":"
        )
        order = evolve(blank, parts=(part,), skipped={held.key: tuple(paths)})
        yield held.node_id, evolve(order, unnamed_of=held.unnamed_of)


def image_nodes(view: View) -> Sequence[NodeId]:
    """Return the nodes that can handle images. Managers come first, since they keep all of them."""
    nodes = [
        node
        for node in view.sorted_nodes()
        if node.state is NodeState.READY and RuntimeKind.DOCKER in node.description.runtimes
    ]
    nodes.sort(
        key=lambda node: (node.role is not NodeRole.MANAGER, bool(node.description.low_disk))
    )
    return [node.id for node in nodes]


# --- daily snapshots ------------------------------------------------------------------------------
# Each volume group gets a snapshot every day, and keeps those of the last week. A streamed group
# gets none: its archived WAL reaches every second of that week.

DAY_MS = 86_400_000

KEPT_DAILY = 7
"""How many daily snapshots of a volume group stay."""

TAKE_MS = 60_000
"""How long a primary may take for a snapshot. A later one would not have the data of its time."""


def daily_snapshots(view: View, now_ms: int) -> Iterator[KeepSnapshot | DropSnapshot]:
    """Yield the next command for each volume group that needs one.

    An old snapshot goes only after a new one was taken. Snapshots take space as the data changes,
    so only the newest one stays while a pool of the group is low on space.
    """
    for row in sorted_groups(view) if managers_know(view, WITH_SAFE_DEFAULTS) else ():
        if row.policy.streams or row.takeover or not row.is_ready or is_lost(view, row.primary):
            continue
        daily = [snapshot for snapshot in row.kept if snapshot.is_daily]
        if daily and not daily[-1].is_taken:
            if now_ms >= daily[-1].at_ms + TAKE_MS:
                yield DropSnapshot(id=row.id, name=daily[-1].name)
        elif len(daily) > (1 if _is_low_on_space(view, row) else KEPT_DAILY):
            yield DropSnapshot(id=row.id, name=daily[0].name)
        elif not row.obstacle and _is_due(view, row, daily, now_ms):
            yield KeepSnapshot(id=row.id, label="daily", is_daily=True)


def _is_low_on_space(view: View, row: VolumeGroup) -> bool:
    nodes = map(view.nodes.get, (row.primary, *(standby.node_id for standby in row.standbys)))
    return any(node.description.low_volume_pool for node in nodes if node)


def _is_due(view: View, row: VolumeGroup, daily: list[KeptSnapshot], now_ms: int) -> bool:
    """Return whether a day has passed since the last snapshot, or since the group's first service.

    The data of a removed stack does not change, so its snapshots stay as they are.
    """
    users = (view.job_named(name) or view.service_named(name) for name in row.services)
    if not (created := [user.created_at_ms for user in users if user]):
        return False
    return now_ms >= (daily[-1].at_ms if daily else min(created)) + DAY_MS
