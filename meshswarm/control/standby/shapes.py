"""Create volume groups where their data is, and let volumes join and leave them as the specs ask.

Two groups become one on a common node: one releases its volumes, and the leading one adopts them.
"""

from collections.abc import Iterable, Sequence

from attrs import evolve

from meshswarm.control.colocation.groups import tasks_named
from meshswarm.control.pass_state import PassState
from meshswarm.control.standby.candidates import can_run
from meshswarm.control.standby.wanted import (
    Wanted,
    Wishes,
    has_own_snapshots,
    is_being_joined,
    slots_to_carry,
    volume_groups_with,
    volumes_in,
    wishes_in,
)
from meshswarm.ids import NodeId, digest_id
from meshswarm.model.node import Availability, NodeState
from meshswarm.model.task import DesiredState, Reason, Task
from meshswarm.model.volume_group import MAX_HISTORY, Change, Switch, VolumeGroup
from meshswarm.store.commands import SetDesired
from meshswarm.store.handlers.standby.volume_groups import MAX_VOLUME_GROUPS, MAX_VOLUMES, NAME
from meshswarm.store.lookups.backups import data_in
from meshswarm.store.lookups.replacements import clients_of
from meshswarm.store.lookups.streams import can_keep
from meshswarm.store.lookups.volume_groups import groups_by_volume, is_switching, sorted_groups
from meshswarm.store.lookups.volume_transfers import (
    is_being_restored,
    mounted_on,
    tasks_using,
    transfer_using,
)
from meshswarm.store.lookups.volumes import places_of, rows_with, slot_of
from meshswarm.store.topics.volume_groups import ShapeVolumeGroup
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, managers_know
from meshswarm.store.view import View


def shape_groups(state: PassState) -> None:
    """Bring the volume groups in line with the specs, and stop the tasks whose volumes change."""
    wishes = wishes_in(state.view)
    for wanted in (group for group in wishes.groups if not slots_to_carry(state.view, group)):
        rows = volume_groups_with(state.view, wanted)
        if not rows and not (wanted.is_joint and len(nodes_with(state, wanted)) > 1):
            _create(state, wanted)
        elif not wanted.policy.streams:
            _gather(state, wanted, rows[0].primary if rows else None)
    for row in sorted_groups(state.view):
        if not row.is_ended and _is_ready(state.view, row.primary):
            _reshape(state, row, wishes)
    for row in sorted_groups(state.view):
        users = tasks_using(state.view, row.primary, row.changes) if row.changes else ()
        stop_tasks(state, (task for task in users if task.fencing.index < row.changed_at))


def _gather(state: PassState, wanted: Wanted, leading: NodeId | None) -> None:
    """Put the plain volumes on each other node into a group, which brings them to the leading one.

    A stack has such volumes before it is protected, and after a takeover in the middle of a join.
    """
    plain = wanted.names - groups_by_volume(state.view).keys()
    holders = {name: holders_of(state, name) for name in plain}
    for node_id in sorted(set[NodeId]().union(*holders.values()) - {leading}):
        names = frozenset(name for name in plain if holders[name] == {node_id})
        own = tuple(
            member for member in wanted.members if names.intersection(volumes_in(member, 1))
        )
        if names:
            _create(state, evolve(wanted, names=names, members=own))


def stop_tasks(state: PassState, tasks: Iterable[Task]) -> None:
    """Stop these tasks so that each gets a successor, whatever its restart policy says."""
    for task in tasks:
        if task.is_live:
            reason = Reason.VOLUME_TRANSFER
            state.do(SetDesired(task_id=task.id, desired=DesiredState.SHUTDOWN, reason=reason))


def stop_in_order(state: PassState, tasks: Sequence[Task]) -> None:
    """Stop those of these tasks that none of the others needs. Call it until all have ended.

    A sidecar stops with its main container, since it would get a successor beside a running one.
    Tasks that need each other stop together.
    """
    view, by_id = state.view, {task.id: task for task in tasks}

    def main_of(task: Task) -> Task:
        return main_of(by_id[task.network_task]) if task.network_task in by_id else task

    mains = {task.service_id: main_of(task).service_id for task in tasks}
    needed = {
        mains[service.id]
        for service in filter(None, map(view.services.get, mains))
        if any(mains[x] != mains[service.id] for x in mains.keys() & clients_of(view, service))
    }
    stop_tasks(state, [task for task in tasks if mains[task.service_id] not in needed] or tasks)


def holders_of(state: PassState, name: str) -> set[NodeId]:
    """Return the nodes on which a volume of this name has held data."""
    return {places_of(held)[name] for held in rows_with(state.view, name)}


def nodes_with(state: PassState, wanted: Wanted) -> set[NodeId]:
    """Return the nodes that have data of these volumes, or a task that mounts one of them."""
    view = state.view
    found = {node_id for name in wanted.names for node_id in holders_of(state, name)}
    for task in (task for spec in wanted.members for task in tasks_named(view, spec.name)):
        if task.is_live and task.node_id is not None:
            spec = view.spec_of(task).task
            if (
                mounted_on(view, task.node_id, spec, task.service_name, slot_of(task))
                & wanted.names
            ):
                found.add(task.node_id)
    return found


def _is_ready(view: View, node_id: NodeId) -> bool:
    return node_id in view.nodes and view.nodes[node_id].state is NodeState.READY


def _create(state: PassState, wanted: Wanted) -> None:
    """Create the group on the node that has its volumes. Without a pool there, they stay plain."""
    view, nodes = state.view, nodes_with(state, wanted)
    if (
        len(nodes) != 1
        or len(view.volume_sets) >= MAX_VOLUME_GROUPS
        or len(wanted.names) > MAX_VOLUMES
    ):
        return
    if wanted.policy.streams and len(wanted.names) > 1:
        return
    primary = nodes.pop()
    if not _is_ready(view, primary) or not can_keep(view.nodes[primary], wanted.members):
        return
    if not (wanted.policy.streams or managers_know(view, WITH_SAFE_DEFAULTS)):
        return
    changes = _joining(state, primary, wanted.names)
    if changes.keys() == wanted.names:
        if not wanted.policy.streams:
            unused = _restored_beside(view, primary, wanted)
            changes |= _joining(state, primary, unused[: MAX_VOLUMES - len(changes)])
        group_id = digest_id("volume set", min(wanted.names), view.index, state.now_ms)
        services = tuple(spec.name for spec in wanted.members)
        shape = ShapeVolumeGroup(
            id=group_id, node_id=primary, policy=wanted.policy, services=services
        )
        shape = evolve(shape, is_mirrored=not wanted.policy.streams)
        state.do(evolve(shape, changes=changes, former_switches=_former_switches(view, services)))


def _restored_beside(view: View, primary: NodeId, wanted: Wanted) -> list[str]:
    """Return the unused volumes that a restore has brought along from a lost node.

    They came because they were in the group that has ended there, so they get a standby again.
    """
    restores = (row for row in view.restores.values() if row.replaces and row.node_id == primary)
    names = {name for row in restores if wanted.names & {*row.names} for name in row.names}
    names -= {*wanted.names, *groups_by_volume(view)}
    present = (data for data in data_in(view) if data.node_id == primary) if names else ()
    unused = (data.name for data in present if data.name in names and not data.services)
    return [name for name in unused if NAME.fullmatch(name)]


def _former_switches(view: View, services: Iterable[str]) -> tuple[Switch, ...]:
    """Return the last takeovers of these services' ended groups, the oldest first."""
    ended = (row for row in sorted_groups(view) if row.is_ended and {*row.services} & {*services})
    found = {
        switch.at_ms: switch for row in ended for switch in (*row.former_switches, *row.history)
    }
    return tuple(found[at_ms] for at_ms in sorted(found)[-MAX_HISTORY:])


def _joining(state: PassState, primary: NodeId, names: Iterable[str]) -> dict[str, Change]:
    """Return how each of these volumes joins a volume group; leave out those that cannot."""
    found: dict[str, Change] = {}
    for name in sorted(names):
        holders = holders_of(state, name)
        if holders <= {primary} and transfer_using(state.view, primary, name) is None:
            found[name] = Change.ADOPT if holders else Change.CREATE
    return found


def _reshape(state: PassState, row: VolumeGroup, wishes: Wishes) -> None:
    """Change one group. A volume that no service mounts any more stays in it."""
    own = [group for group in wishes.groups if not group.names.isdisjoint(row.volumes)]
    # Volumes that are to be copied in another way first leave the group, and then form a new one.
    unlike = [wanted for wanted in own if wanted.policy.streams != row.policy.streams]
    own = [] if unlike else own
    names = {name for wanted in own for name in wanted.names}
    leaving = {name for name in row.names if unlike or name in wishes.plain}
    led = [
        (wanted, first)
        for wanted in own
        if (first := volume_groups_with(state.view, wanted)[0]).id != row.id
    ]
    for wanted, first in led:
        if _can_join(state.view, row, first, wanted):
            leaving |= wanted.names.intersection(row.names)
    changes: dict[str, Change] = {}
    if not is_switching(row) and not is_being_restored(state.view, row):
        new = names.difference(groups_by_volume(state.view), *(wanted.names for wanted, _ in led))
        if row.is_unconverted:  # its pool takes no further volume
            new = set()
        if not is_being_joined(state.view, row):
            new |= {name for name in names if row.changes.get(name) is Change.RELEASE}
        fits = len(new | row.volumes) <= (1 if row.policy.streams else MAX_VOLUMES)
        if fits and not (new and any(slots_to_carry(state.view, wanted) for wanted in own)):
            changes = _joining(state, row.primary, new)
        changes |= dict.fromkeys(sorted(leaving), Change.RELEASE)
    policy = own[0].policy if own else row.policy
    members = {spec.name for wanted in own for spec in wanted.members}
    if len(led) == len(own):  # the leading group's tasks must not count as moving to their own node
        members &= set(row.services)
    services = tuple(sorted(members))
    if changes or (policy, services) != (row.policy, row.services):
        shape = ShapeVolumeGroup(id=row.id, node_id=row.primary, policy=policy, services=services)
        notes = bool(leaving) and managers_know(state.view, WITH_SAFE_DEFAULTS)
        state.do(evolve(shape, changes=changes, notes_stranded=notes))


def _can_join(view: View, row: VolumeGroup, first: VolumeGroup, wanted: Wanted) -> bool:
    """Return whether the leading group could adopt this group's volumes now.

    A group that has copies waits until the leading group can get new ones, unless it never could.
    """
    if row.is_unconverted or first.is_unconverted:
        return False
    primary = view.nodes[row.primary]
    is_low = primary.description.low_disk or primary.description.low_volume_pool
    is_well = primary.availability is not Availability.DRAIN and not (primary.conditions or is_low)
    is_busy = first.moves_to or is_switching(first) or is_being_restored(view, first)
    others = (node for node in view.nodes.values() if node.id != row.primary)
    loses_copy = row.standbys and any(map(can_run(list(wanted.members)), others))
    is_copied = not loses_copy or any(
        _is_ready(view, standby.node_id) for standby in first.standbys
    )
    fits = len(first.volumes | wanted.names) <= (1 if first.policy.streams else MAX_VOLUMES)
    is_near = first.primary == row.primary and not (primary.is_shutting_down or first.obstacle)
    return is_near and is_well and is_copied and fits and not is_busy and not has_own_snapshots(row)
