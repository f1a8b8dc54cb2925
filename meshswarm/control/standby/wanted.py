"""Find the volumes that must have a standby together, by the specs, and form their groups.

If one of the slots that must share a node asks for a standby, all their volumes form one group:
otherwise a takeover would leave some behind. Where they are in several groups, one group leads. The
others follow it to its node, and hand their volumes over to it unless the groups must stay apart.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial

from attrs import evolve, frozen

from meshswarm.control.colocation.finding import ColocatedGroup, partners_of, slots_in, units_of
from meshswarm.control.colocation.groups import groups_in, specs_in, tasks_named
from meshswarm.control.pass_state import PassState
from meshswarm.control.standby.candidates import can_run
from meshswarm.ids import NodeId, digest_id
from meshswarm.model.host_data import is_shared
from meshswarm.model.node import Availability, NodeState
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.standby import MAX_HISTORY, Change, StandbyPolicy, Switch, VolumeGroup
from meshswarm.model.task import DesiredState, Reason, Task
from meshswarm.model.volume import MountKind
from meshswarm.store.commands import SetDesired
from meshswarm.store.handlers.standby.volume_groups import MAX_VOLUME_GROUPS, MAX_VOLUMES, NAME
from meshswarm.store.lookups.backups import data_in
from meshswarm.store.lookups.replacements import clients_of
from meshswarm.store.lookups.standby import groups_by_volume, is_switching, sorted_groups
from meshswarm.store.lookups.streams import can_keep
from meshswarm.store.lookups.volume_transfers import (
    is_being_restored,
    mounted_on,
    tasks_using,
    transfer_using,
)
from meshswarm.store.lookups.volumes import awaits_carrying, name_for, places_of, slot_of
from meshswarm.store.topics.standby import ShapeVolumeGroup
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, managers_know
from meshswarm.store.view import View


@frozen(kw_only=True)
class Wanted:
    """Volumes that are to form one volume group."""

    names: frozenset[str]
    members: tuple[ServiceSpec, ...]
    """The services and jobs that move with the volumes, by name."""
    policy: StandbyPolicy
    """The strictest of the members' requests."""
    company: tuple[ServiceSpec, ...] = ()
    """The members, and the services without volumes that affinities keep on their node."""
    parts: tuple[Wanted, ...] = ()
    """If only affinities join some of the volumes: the groups that they would otherwise form."""

    @property
    def is_joint(self) -> bool:
        """Return whether this is all data of a stack. It is gathered from several nodes."""
        return any(member.standby and member.standby.is_joint for member in self.members)


@frozen(kw_only=True)
class Wishes:
    """The wishes of all specs."""

    groups: Sequence[Wanted] = ()
    plain: frozenset[str] = frozenset()
    """The volumes that services mount without a standby."""
    units: Sequence[Wanted] = ()
    """Like `groups`, but the volume groups that stay apart on one node count as one."""

    def settled(self, view: View, is_released: Callable[[ServiceSpec], bool]) -> Wishes:
        """Return the wishes with the parts of those volume groups that cannot become one now."""
        apart = [x for x in self.groups if x.parts and _stays_apart(view, x, is_released)]
        if not apart:
            return self
        parts = [part for wanted in apart for part in wanted.parts]
        bare = {name for wanted in apart for name in wanted.names}.difference(
            *(x.names for x in parts)
        )
        groups = [*(group for group in self.groups if not any(group is x for x in apart)), *parts]
        return evolve(self, groups=groups, plain=self.plain | bare)


_recent: tuple[object, object, object, Wishes] = (None, None, None, Wishes())
"""The last result, after the three tables that determine it."""


def wishes_in(view: View) -> Wishes:
    """Return the wishes of the services and jobs in the view."""
    global _recent
    services, jobs, networks, found = _recent
    if services is not view.services or jobs is not view.jobs or networks is not view.networks:
        found = wishes_of(specs_in(view), groups_in(view))
        _recent = view.services, view.jobs, view.networks, found
    return found.settled(view, partial(_is_released, view))


def wishes_of(specs: Sequence[ServiceSpec], groups: Mapping[str, ColocatedGroup]) -> Wishes:
    """Return the volume groups that these specs ask for. `groups` has the co-located groups."""
    able = list(filter(_can_move, specs))
    wanted: list[Wanted] = []
    for unit in units_of(able, groups) if any(spec.standby for spec in able) else ():
        company = tuple({spec.name: spec for spec, _ in unit}.values())
        own = {(spec.name, slot) for spec, slot in unit if volumes_in(spec, slot)}
        is_mixed = any(map(partners_of, company))
        parts = units_of(company, groups, by_affinity=False) if is_mixed else [unit]
        parts = [part for part in parts if any((x.name, slot) in own for x, slot in part)]
        for whole in _wanted([slot for part in parts for slot in part]):
            several = tuple(wanted for part in parts for wanted in _wanted(part) if len(parts) > 1)
            wanted.append(evolve(whole, company=company, parts=several))
    mounted = {name for spec in able for slot in slots_in(spec) for name in volumes_in(spec, slot)}
    plain = frozenset(mounted).difference(*(group.names for group in wanted))
    return Wishes(groups=wanted, plain=plain, units=wanted)


def _wanted(slots: Sequence[tuple[ServiceSpec, int]]) -> Iterator[Wanted]:
    """Yield the volume group of these slots, if one of them asks for a standby."""
    members = tuple(spec for _, spec in sorted({spec.name: spec for spec, _ in slots}.items()))
    if asked := [spec.standby for spec in members if spec.standby]:
        copies, loss_s = max(p.copies for p in asked), min(p.max_loss_s for p in asked)
        policy = next(
            (p for p in asked if p.streams), StandbyPolicy(copies=copies, max_loss_s=loss_s)
        )
        names = frozenset(name for spec, slot in slots for name in volumes_in(spec, slot))
        yield Wanted(names=names, members=members, policy=policy)


def _stays_apart(view: View, whole: Wanted, is_released: Callable[[ServiceSpec], bool]) -> bool:
    """Return whether the parts keep their groups. Joining them restarts tasks, so it waits for a
    release. From then on, the leading group names all members."""
    rows, members = volume_groups_with(view, whole), {spec.name for spec in whole.members}
    pooled = (whole.names & row.volumes for row in rows)
    is_parted = all(any(names <= part.names for part in whole.parts) for names in pooled)
    has_begun = len(members) > 1 and any(members <= set(row.services) for row in rows)
    is_due = not rows or has_begun or any(map(is_released, whole.company))
    has_snapshots = sum(map(has_own_snapshots, rows)) > 1
    return whole.policy.streams or (is_parted and (has_snapshots or not is_due))


def _is_released(view: View, spec: ServiceSpec) -> bool:
    """Return whether the service is getting other tasks, or its first."""
    if (service_id := view.service_ids.get(spec.name)) is None:
        return False
    if (rollout := view.rollouts.get(service_id)) is not None:
        return rollout.is_under_way
    return service_id not in view.tasks_by_service and spec.replicas > 0


def has_own_snapshots(row: VolumeGroup) -> bool:
    """Return whether the volume group has snapshots that a user has taken by hand."""
    return any(snapshot.is_of_user for snapshot in row.kept)


def volume_groups_with(view: View, wanted: Wanted) -> list[VolumeGroup]:
    """Return the present groups that have some of these volumes, the leading one first."""
    rows = {row.id: row for row in map(groups_by_volume(view).get, wanted.names) if row}

    def rank(row: VolumeGroup) -> tuple[object, ...]:
        users = (
            member for member in wanted.members if row.volumes.intersection(volumes_in(member, 1))
        )
        # PostgreSQL is copied only while it runs, so it cannot move to a service that it needs.
        stays = any(map(partners_of, users)) == row.policy.streams
        is_alike, own = row.policy.streams == wanted.policy.streams, wanted.names & {*row.names}
        return bool(own), is_alike, has_own_snapshots(row), stays, len(row.names), row.id

    return sorted(rows.values(), key=rank, reverse=True) if len(rows) > 1 else [*rows.values()]


def company_of(view: View, row: VolumeGroup) -> tuple[tuple[ServiceSpec, ...], list[VolumeGroup]]:
    """Return the services of the group's unit in `units_of`, and its groups, the leader first."""
    unit = next(
        (wanted for wanted in wishes_in(view).units if not wanted.names.isdisjoint(row.names)), None
    )
    return ((), [row]) if unit is None else (unit.company, volume_groups_with(view, unit))


def leaders_in(view: View) -> dict[str, VolumeGroup]:
    """Return, by their ids, which volume group the other groups must follow to its node."""
    units = (wanted for wanted in wishes_in(view).units if not slots_to_carry(view, wanted))
    rows = (volume_groups_with(view, unit) for unit in units)
    return {row.id: some[0] for some in rows for row in some[1:]}


def slots_to_carry(view: View, wanted: Wanted) -> list[str]:
    """Return the slots whose data is still in unnamed volumes. The group's shape waits for them."""
    slots = ((spec, slot) for spec in wanted.members for slot in slots_in(spec))
    return [f"{spec.name}.{slot}" for spec, slot in slots if awaits_carrying(view, spec, slot)]


def is_being_joined(view: View, row: VolumeGroup) -> bool:
    """Return whether the group has just reached its leading group, or is merging with it."""
    groups = wishes_in(view).groups if row.changes or is_switching(row) else ()
    firsts = (
        volume_groups_with(view, group)[0]
        for group in groups
        if not group.names.isdisjoint(row.volumes)
    )
    return any(first.id != row.id and first.primary == row.primary for first in firsts)


def volumes_in(spec: ServiceSpec, slot: int) -> list[str]:
    """Return the slot's volumes that can be in a group: named ones that the engine itself keeps."""
    mounts = (
        mount for mount in spec.task.mounts if mount.kind is MountKind.VOLUME and mount.source
    )
    own = (mount for mount in mounts if not is_shared(mount) and not mount.driver_options)
    names = (name_for(mount.source or "", spec.name, str(slot)) for mount in own)
    return [name for name in names if NAME.fullmatch(name)]


def _can_move(spec: ServiceSpec) -> bool:
    is_container = spec.task.runtime is RuntimeKind.DOCKER and spec.backup is None
    return is_container and not spec.mode.is_global


# --- forming the groups ---------------------------------------------------------------------------
# A group is created where its data is, and volumes join and leave it as the specs ask. Two groups
# become one on a common node: one releases its volumes, and the leading one adopts them.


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
    return {places_of(held)[name] for held in state.volume_users.held(state.view, name)}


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
