"""Find the volumes that must have a standby together, from the specs of services and jobs.

If one of the slots that must share a node asks for a standby, all their volumes form one group:
otherwise a takeover would leave some behind. Where they are in several groups, one group leads. The
others follow it to its node, and hand their volumes over to it unless the groups must stay apart.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

from attrs import evolve, frozen

from meshswarm.control.colocation.finding import ColocatedGroup, partners_of, slots_in, units_of
from meshswarm.control.colocation.groups import groups_in, specs_in
from meshswarm.model.host_data import is_shared
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.volume import MountKind
from meshswarm.model.volume_group import StandbyPolicy, VolumeGroup
from meshswarm.store.handlers.standby.volume_groups import NAME
from meshswarm.store.lookups.volume_groups import groups_by_volume, is_switching
from meshswarm.store.lookups.volumes import awaits_carrying, name_for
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
        allows_loss = all(policy.allows_loss for policy in asked)
        strictest = StandbyPolicy(copies=copies, max_loss_s=loss_s, allows_loss=allows_loss)
        policy = next((p for p in asked if p.streams), strictest)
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
    is_barred = sum(map(has_own_snapshots, rows)) > 1 or any(row.is_unconverted for row in rows)
    return whole.policy.streams or (is_parted and (is_barred or not is_due))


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
        worth = row.is_unconverted, has_own_snapshots(row)  # an unconverted group cannot follow
        return bool(own), is_alike, worth, stays, len(row.names), row.id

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
