"""Plan a move of a volume: which volumes go with it, whether their tasks fit, and when to try."""

from collections.abc import Iterator

from attrs import frozen

from meshswarm.control.scheduling.filters import granted, refusal
from meshswarm.control.scheduling.loads import load_of, more_of
from meshswarm.control.ties.groups import groups_in
from meshswarm.control.volumes.host_volumes import data_for, is_lost
from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.ids import NodeId
from meshswarm.model.host_data import is_path, is_shared
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume_transfer import VolumeTransfer
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import names_on, places_of, refuse_path, refuse_slot, slot_of
from meshswarm.store.versions import WITH_TRANSFERS, is_earlier
from meshswarm.store.view import View


@frozen(kw_only=True)
class MovePlan:
    """The volumes and slots that leave the source together."""

    names: tuple[str, ...]
    services: tuple[str, ...]
    """The services whose tasks will stop, and start on the target."""
    unnamed: tuple[str, ...]
    """The slots among them that have unnamed volumes, which do not move."""


@frozen(kw_only=True)
class _Resident:
    """A slot that has data or a task on the source."""

    name: str
    slot: str
    spec: ServiceSpec
    volumes: frozenset[str]
    is_placed: bool
    has_unnamed: bool
    group: tuple[str, ...]
    """The services that are kept on one node with it (`control.ties`)."""

    def is_tied_to(self, other: "_Resident") -> bool:
        """Return whether both slots must be on the same node."""
        anchors = (self.spec.task.anchor_service, other.spec.task.anchor_service)
        is_beside = self.slot == other.slot and (other.name in anchors or self.name in anchors)
        return is_beside or other.name in self.group or bool(self.volumes & other.volumes)


def is_due(view: View, row: VolumeTransfer) -> bool:
    """Return whether the transfer's agent should make an attempt now.

    Attempts are counted, so none is spent on a source that restarts. It returns, or counts as down.
    """
    if row.worker is None or is_lost(view, row.worker):
        return False
    source = view.nodes.get(row.source) if row.phase.is_open and row.source != row.worker else None
    return source is None or source.state is not NodeState.SUSPECT


def holder_of(view: View, volume: str) -> NodeId:
    """Return the only node that has the volume."""
    refuse_path(volume)
    places = (places_of(row).get(volume) for row in view.held_volumes.values())
    nodes = {place for place in places if place is not None}
    if len(nodes) > 1:
        names = ", ".join(sorted(name_of(view, one) for one in nodes))
        raise Invalid(f"each of {names} has its own {volume}", hint="choose one with --from NODE")
    if nodes:
        return nodes.pop()
    mounts = (mount for one in view.services.values() for mount in one.spec.task.mounts)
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
    for node in (view.nodes.get(source), target):
        if node is not None and is_earlier(node, WITH_TRANSFERS):
            version = node.description.meshswarm_version
            raise Conflict(f"{node.name} still runs meshswarm {version}: upgrade it")
    residents = list(_residents(view, source))
    going = [one for one in residents if volume in one.volumes]
    for known in going:  # the list grows until nothing is tied to it any more
        going += [one for one in residents if one.is_tied_to(known) and one not in going]
    for one in going:
        if paths := sorted(filter(is_path, one.volumes)):
            raise Conflict(
                f"{one.name} also keeps data in {paths[0]}, a path of its host, which cannot move",
                hint="`meshswarm help volumes` says how to move a service with such a path",
            )
    _check_fit(view, going, target)
    others = {name for one in going for name in one.volumes} - {volume}
    return MovePlan(
        names=(volume, *sorted(others)),
        services=tuple(sorted({one.name for one in going if not one.spec.mode.is_job})),
        unnamed=tuple(f"{one.name}.{one.slot}" for one in going if one.has_unnamed),
    )


def _residents(view: View, source: NodeId) -> Iterator[_Resident]:
    placed = {(t.service_name, slot_of(t)) for t in view.tasks_on(source) if t.is_live}
    bound = {(row.service, row.slot) for row in view.held_volumes.values() if names_on(row, source)}
    groups = groups_in(view)
    for name, slot in sorted(placed | bound):
        service, job = view.service_named(name), view.job_named(name)
        spec = job.spec.service if job else service.spec if service else None
        if spec is None:
            continue
        held = view.held_volumes.get(f"{name}.{slot}")
        volumes, is_placed = frozenset(data_for(spec, spec.task, slot)), (name, slot) in placed
        yield _Resident(
            name=name,
            slot=slot,
            spec=spec,
            volumes=volumes if is_placed or held is None else volumes & names_on(held, source),
            is_placed=is_placed,
            has_unnamed=bool(held and service and held.unnamed_of == service.id),
            group=groups[name].names if name in groups else (),
        )


def _check_fit(view: View, going: list[_Resident], target: Node) -> None:
    load = load_of(view, target.id)
    # Slots that need the company of others come after them.
    for one in sorted(going, key=lambda one: len(one.spec.task.placement.affinities)):
        task, volumes = one.spec.task, ", ".join(sorted(one.volumes))
        if one.spec.mode.is_global or "{{" in volumes:
            raise Conflict(f"{one.name} has its own {volumes} on each node, which cannot move")
        if (against := refusal(target, task, load, one.name)) is not None:
            raise Conflict(
                f"{one.name} could not start on {target.name}, which {against}",
                hint="choose another node, or change the service or the node first",
            )
        if one.is_placed:
            load = load.plus(more_of(task, one.name), granted(target, task, load))
