"""Plan the rehearsal of a release: its services, their order, their data and their node."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from attrs import evolve

from meshswarm.answers import NodeStats
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.fit import WITHOUT_COMPANY, misfit
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.units import ANY_SLOT, Unit
from meshswarm.errors import Conflict
from meshswarm.features.backup.decide.copies import (
    Copy,
    all_copies,
    data_with_copies,
    is_in_use,
    services_of,
)
from meshswarm.features.backup.decide.orders import image_nodes
from meshswarm.features.backup.decide.restores import restore_of, with_goal
from meshswarm.features.backup.decide.trials import is_drilled, trial_spec
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.backup import OPEN_MS, REHEARSAL, Opening, Rehearsal, Restore, TrialResult
from meshswarm.model.databases import database_of
from meshswarm.model.host_data import is_of_host, is_path, path_of
from meshswarm.model.node import Node
from meshswarm.model.postgres import Goal
from meshswarm.model.service import Mode, RestartCondition, RestartPolicy, RuntimeKind, ServiceSpec
from meshswarm.model.volume import MountKind
from meshswarm.model.volume_backup import VOLUME_NAME
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.lookups.backups import Data, data_name, newest_with, part_for, plan_of
from meshswarm.store.lookups.previews import check_clone_node
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.lookups.volume_transfers import is_lost, name_of
from meshswarm.store.topics.volume_groups import DropSnapshot
from meshswarm.store.view import View

MIGRATION_S = 1_800.0
"""How long a migration may take in a rehearsal, unless it has a deadline of its own."""

SPARE_MEMORY = 0.1
"""The share of a node's memory that a default rehearsal leaves free."""


def can_rehearse(spec: ServiceSpec) -> bool:
    """Return whether the service runs in a container that needs nothing of its host."""
    task = evolve(spec.task, restart=RestartPolicy())
    alone = evolve(spec, mode=Mode.REPLICATED, depends_on=(), task=task)
    return spec.task.runtime is RuntimeKind.DOCKER and is_drilled(alone)


def may_end(spec: ServiceSpec) -> bool:
    """Return whether the service may complete, instead of running on."""
    return spec.mode.is_job or spec.task.restart.condition is not RestartCondition.ANY


def patience_of(spec: ServiceSpec, *, must_end: bool) -> float:
    """Return the seconds that the service has to complete, or to become ready."""
    if must_end:
        return spec.active_deadline_s or MIGRATION_S
    check = spec.task.healthcheck
    return spec.update.healthy_deadline_s + (check.start_period_s if check else 0)


def stages_of(specs: Sequence[ServiceSpec]) -> list[list[ServiceSpec]]:
    """Return the groups of services that start together, in their order.

    Databases come first and all others as late as possible, since files often lack `depends_on`.
    """
    stages: list[list[ServiceSpec]] = []
    while specs:
        needed = {dependency.service for spec in specs for dependency in spec.depends_on}
        free = [spec for spec in specs if spec.name not in needed] or list(specs)
        stages.insert(0, [spec for spec in free if not database_of(spec.task)] or free)
        specs = [spec for spec in specs if spec not in stages[0]]
    return stages


def to_repeat(
    release: Rehearsal, stage: Sequence[ServiceSpec], results: Mapping[str, TrialResult]
) -> list[ServiceSpec]:
    """Return the failed services that may only have started before another one of their stage."""
    failed = [spec for spec in stage if results[spec.name].failure]
    is_final = len(failed) == len(stage) or any(spec.name in release.migrations for spec in failed)
    return [] if is_final else failed


def data_for(view: View, specs: Sequence[ServiceSpec]) -> list[Data]:
    """Return the present data that one replica of each service mounts."""
    slots = _slots(view, specs)
    names = {data_name(x, slots[spec.name]) for spec in specs for x in spec.task.mounts}
    known = data_with_copies(view, all_copies(view, {}, {}, {}, {}))
    own = [data for data in known if {*data.slots} & {*slots.values()}]
    named = {data.name: data for data in (*known, *own) if data.name in names and data.node}
    named |= {data.name: data for data in own if data.name in names}
    return [*named.values(), *(data for data in own if data.target and is_in_use(view, data))]


def _slots(view: View, specs: Sequence[ServiceSpec]) -> dict[str, str]:
    held = {x.service: key for key, x in sorted(view.held_volumes.items(), reverse=True)}
    return {
        spec.name: held.get(spec.name, f"{spec.name}.1")
        if spec.mode.is_global
        else f"{spec.name}.1"
        for spec in specs
    }


def source_for(view: View, specs: Sequence[ServiceSpec]) -> VolumeGroup | Copy | None:
    """Return the group with all data that the services write, or else the newest backup of it.

    Return None if there is no such data. Raises `Conflict` if nothing has all of it.
    """
    slots, data = _slots(view, specs), data_for(view, specs)
    mounts = ((x, slots[spec.name]) for spec in specs for x in spec.task.mounts if not x.read_only)
    written = {data_name(*mount) for mount in mounts}
    needed = [item for item in data if item.name in written and not item.is_excluded]
    names = {data.name for data in needed}
    for row in (group for group in sorted_groups(view) if not group.policy.streams):
        if names <= {*row.names} and any(item.name in row.names for item in data):
            return row
    backup = newest_with(view, needed or data)
    if backup is not None and all(part_for(backup, data) for data in needed):
        return Copy(content=backup, reason="", goal=Goal())
    if not needed:
        return None
    said = f"no single volume group or backup has {listed(sorted(names), most=5)}"
    way = f"make a backup: meshswarm backup {'run' if plan_of(view) else 'enable REPOSITORY'}"
    if any(row.policy.streams and names & {*row.names} for row in sorted_groups(view)):
        raise Conflict(f"{said}, and a streamed PostgreSQL has no snapshots of its own", hint=way)
    raise Conflict(said, hint=f"deploy `x-meshswarm: {{standby: auto}}` once, or {way}")


def group_to_clone(view: View, specs: Sequence[ServiceSpec]) -> VolumeGroup:
    """Return the mirrored group with all data that the services write.

    Raises `Conflict` if there is no such group, or if a service could reach beyond its clone.
    """
    for spec in specs:
        for mount in (x for x in spec.task.mounts if x.kind is MountKind.BIND and x.read_only):
            if not is_of_host(path := path_of(mount)):  # it may have a socket of production
                raise Conflict(f"{spec.name} mounts the host's path {path}")
    with suppress(Conflict):  # its message is about backups, which take too long to read
        if isinstance(source := source_for(view, specs), VolumeGroup) and source.mirror:
            return source
    raise Conflict("no mirrored volume group has all of its data")


def clone_node(view: View, group: VolumeGroup) -> Node:
    """Return the group's primary. Raises `Conflict` if a clone could harm production there."""
    if is_lost(view, group.primary):
        raise Conflict(f"{name_of(view, group.primary)} is down")
    check_clone_node(node := view.nodes[group.primary])
    return node


def check_memory(node: str, stats: NodeStats, more_bytes: int) -> None:
    """Raise `Conflict` unless the node keeps `SPARE_MEMORY` if its tasks use `more_bytes`."""
    free_bytes = stats.memory_bytes - stats.memory_used_bytes
    if free_bytes - more_bytes < SPARE_MEMORY * stats.memory_bytes:
        raise Conflict(f"{node} has too little free memory for a copy of the stack")


def plan_rehearsal(
    view: View,
    key: str,
    stack: str,
    release: Rehearsal,
    copy: Copy | None,
    *,
    must_clone: bool = False,
) -> Restore:
    """Return the opening with the id `key` that runs the release on the copy.

    Volumes that the copy lacks start empty. Raises `Conflict` if no node has the free capacity.
    With `must_clone`, only the node that has the copy is considered.
    """
    slots, data = _slots(view, release.specs), data_for(view, release.specs)
    parts = {x.name: part for x in data if copy and (part := part_for(copy.content, x))}
    row = Restore(id=key, title=stack, backup="", node_id=NodeId(""))
    if copy is not None and parts:
        group = [evolve(x, services=tuple({*x.services} & slots.keys())) for x in data]
        row = restore_of(view, group, row.node_id, copy.name, parts, with_dumps=not copy.origin)
        row = with_goal(evolve(row, origin=copy.origin), copy.goal)
    names = {data_name(x, slots[spec.name]) for spec in release.specs for x in spec.task.mounts}
    row = evolve(
        row,
        id=key,
        title=stack,
        empties=tuple(sorted(filter(VOLUME_NAME.fullmatch, names - {x.name for x in row.parts}))),
        folders={part.name: part.name for part in row.parts if is_path(part.name)},
        slots=tuple(slots.values()),
        trials=tuple(slots.values()),
        is_joint=True,
        opening=Opening(stack=stack, rehearsal=release),
    )
    near = [row.origin.node_id if row.origin else None, *(item.node_id for item in data)]
    near += (task.node_id for task in view.tasks.values() if task.stack == stack and task.is_live)
    nodes = [
        node_id
        for node_id in dict.fromkeys((*near, *image_nodes(view)))
        if node_id in image_nodes(view) and (node_id == near[0] or not must_clone)
    ]
    return _placed(view, [evolve(row, node_id=node_id) for node_id in nodes if node_id], release)


def _placed(view: View, rows: Sequence[Restore], release: Rehearsal) -> Restore:
    """Return the first of the rows whose node has the capacity that no other service claims."""
    reasons = []
    for row in rows:
        node = view.nodes[row.node_id]
        trials = [trial_spec(x, at, row) for x, at in zip(release.specs, row.trials, strict=True)]
        unit = Unit(
            tasks=tuple((spec.name, spec.task) for spec in trials),
            slots=frozenset((spec.name, ANY_SLOT) for spec in trials),
        )
        load = Occupancy(PassState(view, view.clock_ms), unit).of(node.id)
        refusal = misfit(unit, node, load, WITHOUT_COMPANY)
        if refusal is None:
            return row
        reasons.append(f"{node.name} {refusal}")
    raise Conflict("no node can run the copy", details=reasons[:10], hint="meshswarm node ls")


def left_empty(view: View, row: Restore, specs: Sequence[ServiceSpec]) -> Iterator[str]:
    """Yield the data that production has, and that starts empty in this rehearsal."""
    copied = {part.name for part in row.parts} if not row.imports else {*row.names}
    yield from (data.name for data in data_for(view, specs) if data.name not in copied)
    with_unnamed = {name for part in row.parts if part.target for name in services_of(part)}
    for held in filter(None, map(view.held_volumes.get, row.trials)):
        if held.unnamed_of in view.services and held.service not in with_unnamed:
            yield f"the unnamed volumes of {held.service}"


def unused_snapshots(view: View, now_ms: float) -> list[DropSnapshot]:
    """Return the commands that drop the snapshots which the clients of rehearsals have left."""
    rows = (row for row in view.restores.values() if not (row.preview and row.is_opened))
    used = {row.origin.key for row in rows if row.origin and row.phase.is_open}
    return [
        DropSnapshot(id=row.id, name=snapshot.name)
        for row in sorted_groups(view)
        for snapshot in row.kept
        if snapshot.label == REHEARSAL and snapshot.at_ms + OPEN_MS < now_ms
        if f"{row.id}/{snapshot.name}" not in used
    ]
