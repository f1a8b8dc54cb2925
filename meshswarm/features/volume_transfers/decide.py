"""Plan a move of a volume: which volumes go with it, whether their tasks fit, and when to try."""

from attrs import evolve, frozen

from meshswarm.control.colocation.groups import specs_in
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.fit import misfit
from meshswarm.control.scheduling.occupancy import Occupancy
from meshswarm.control.scheduling.units import Resident, Unit, residents_with, unit_of
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.host_data import is_path, is_shared
from meshswarm.model.node import Node, NodeState
from meshswarm.model.volume_transfer import VolumeTransfer
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import (
    database_volumes,
    nodes_with_parts,
    places_of,
    refuse_path,
    refuse_slot,
    rows_with,
)
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, is_earlier
from meshswarm.store.view import View


@frozen(kw_only=True)
class MovePlan:
    """The volumes and slots that leave the source together."""

    names: tuple[str, ...]
    services: tuple[str, ...]
    """The services whose tasks will stop, and start on the target."""
    unnamed: tuple[str, ...]
    """The slots among them that have unnamed volumes, which do not move."""


def is_due(view: View, row: VolumeTransfer) -> bool:
    """Return whether the transfer's agent should make an attempt now.

    Attempts are counted, so none is spent on a source that restarts. It returns, or counts as down.
    """
    if row.worker is None or is_lost(view, row.worker):
        return False
    source = view.nodes.get(row.source) if row.phase.is_open and row.source != row.worker else None
    return source is None or source.state is not NodeState.SUSPECT


def parts_to_merge(view: View, volume: str, target: Node | None) -> tuple[Node, list[NodeId]]:
    """Return the node that keeps its part of the volume, and the nodes with the other parts.

    By default, the part of the first replica stays. Raises if some part cannot be merged.
    """
    refuse_path(volume)
    nodes = nodes_with_parts(view, volume) or [holder_of(view, volume)]
    for node_id in (node_id for node_id in nodes if is_lost(view, node_id)):
        where = name_of(view, node_id)
        forget = f"meshswarm volume forget {volume} --node {where}"
        raise Conflict(
            f"a part of {volume} is on {where}, which is down or has left",
            hint=f"bring it back, or give that part up: {forget}",
        )
    target = target or view.nodes[nodes[0]]
    if target.id not in nodes:
        names = listed([name_of(view, node_id) for node_id in nodes], " or ")
        raise Invalid(f"{target.name} has no part of {volume}", hint=f"merge on {names}")
    for node in (view.nodes[node_id] for node_id in nodes if len(nodes) > 1):
        if is_earlier(node, WITH_SAFE_DEFAULTS):
            raise Conflict(f"{node.name} is too old to merge", hint="meshswarm cluster upgrade")
    return target, [node_id for node_id in nodes if node_id != target.id]


def merged_by(view: View, plan: MovePlan, target: Node) -> tuple[str, ...]:
    """Return the plan's volumes of which the target has a part. Raises for those of a database."""
    names = tuple(name for name in plan.names if target.id in nodes_with_parts(view, name))
    for name in names:
        users = [spec.name for spec in specs_in(view) if name in database_volumes(spec)]
        rows = rows_with(view, name)  # they outlast `down`
        users += (x.service for x in rows if x.database and name in x.database.mounts.values())
        if users:
            raise Conflict(
                f"{name} has the data of {users[0]}, which a merge of files would destroy",
                hint="save each part with the program's own dump; then run one replica, and delete "
                f"the other parts with `meshswarm volume rm {name} --node NODE --force`",
            )
    return names


def holder_of(view: View, volume: str) -> NodeId:
    """Return the only node that has the volume."""
    refuse_path(volume)
    places = (places_of(row).get(volume) for row in view.held_volumes.values())
    nodes = {place for place in places if place is not None}
    if len(nodes) > 1:
        names = ", ".join(sorted(name_of(view, node_id) for node_id in nodes))
        raise Invalid(
            f"each of {names} has its own {volume}",
            hint="choose one with --from NODE, or add --merge",
        )
    if nodes:
        return nodes.pop()
    mounts = (mount for service in view.services.values() for mount in service.spec.task.mounts)
    if any(mount.source == volume and is_shared(mount) for mount in mounts):
        raise Invalid(f"{volume} keeps no data on a node, so its tasks can start on any of them")
    refuse_slot(view, volume)
    raise NotFound(
        f"no task has used a volume {volume}",
        hint="meshswarm volume ls; for a volume that you made by hand, add --from NODE",
    )


def plan_move(view: View, volume: str, source: NodeId, target: Node) -> MovePlan:
    """Return the plan, or raise why the volume's tasks could not run on the target."""
    refuse_path(volume)
    going = residents_with(view, source, [volume])
    for resident in going:
        if paths := sorted(filter(is_path, resident.volumes)):
            raise Conflict(
                f"{resident.spec.name} also keeps data in {paths[0]}, a path of its host, "
                "which cannot move",
                hint="`meshswarm help volumes` says how to move a service with such a path",
            )
    names = (volume, *sorted({name for resident in going for name in resident.volumes} - {volume}))
    _check_fit(view, going, unit_of(view, source, names), target)
    return MovePlan(
        names=names,
        services=tuple(
            sorted({resident.spec.name for resident in going if not resident.spec.mode.is_job})
        ),
        unnamed=tuple(
            f"{resident.spec.name}.{resident.slot}"
            for resident in going
            if _has_unnamed(view, resident)
        ),
    )


def _has_unnamed(view: View, resident: Resident) -> bool:
    held = view.held_volumes.get(f"{resident.spec.name}.{resident.slot}")
    return bool(held and held.unnamed_of and held.unnamed_of == view.service_ids.get(held.service))


def _check_fit(view: View, going: list[Resident], running: Unit, target: Node) -> None:
    """Check the tasks that are meant to run together, and each job or stopped slot beside them."""
    units = [running]
    for resident in going:
        name, volumes = resident.spec.name, ", ".join(sorted(resident.volumes))
        if resident.spec.mode.is_global or "{{" in volumes:
            raise Conflict(f"{name} has its own {volumes} on each node, which cannot move")
        if not running.fills(name, resident.slot):
            units.append(evolve(running, tasks=(*running.tasks, (name, resident.spec.task))))
    load = Occupancy(PassState(view, view.clock_ms), running).of(target.id)
    for unit in units:
        if (against := misfit(unit, target, load)) is not None:
            names = listed(sorted({name for name, _ in unit.tasks}), most=3)
            raise Conflict(
                f"{names} could not start on {target.name}, which {against}",
                hint="choose another node, or change the service or the node first",
            )
