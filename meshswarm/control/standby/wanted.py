"""Find the volumes that must have a standby together, from the specs of services and jobs.

Slots that share a volume, a namespace or a group of tied services run on one node. If one of them
asks for a standby, all their volumes form one set: otherwise a takeover would leave some behind.
"""

from collections.abc import Iterator, Mapping, Sequence

from attrs import frozen

from meshswarm.control.ties.finding import Group, most_replicas
from meshswarm.control.ties.groups import groups_in, specs_in
from meshswarm.model.host_data import is_shared
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.standby import StandbyPolicy
from meshswarm.model.volume import MountKind
from meshswarm.store.handlers.standby.volume_sets import MAX_SETS, NAME
from meshswarm.store.lookups.volumes import name_for
from meshswarm.store.view import View


@frozen(kw_only=True)
class Wanted:
    """Volumes that are to form one set."""

    names: frozenset[str]
    members: tuple[ServiceSpec, ...]
    """The services and jobs that move with the volumes, by name."""
    policy: StandbyPolicy
    """The strictest of the members' requests."""


@frozen(kw_only=True)
class Wishes:
    """The wishes of all specs."""

    sets: Sequence[Wanted] = ()
    plain: frozenset[str] = frozenset()
    """The volumes that services mount without a standby."""


_recent: tuple[object, object, object, Wishes] = (None, None, None, Wishes())
"""The last result, after the three tables that determine it."""


def wishes_in(view: View) -> Wishes:
    """Return the wishes of the services and jobs in the view."""
    global _recent
    services, jobs, networks, found = _recent
    if services is not view.services or jobs is not view.jobs or networks is not view.networks:
        found = wishes_of(specs_in(view), groups_in(view))
        _recent = view.services, view.jobs, view.networks, found
    return found


def wishes_of(specs: Sequence[ServiceSpec], groups: Mapping[str, Group]) -> Wishes:
    """Return the wishes of these specs. `groups` has the group of each tied service."""
    able = sorted(filter(_can_move, specs), key=lambda spec: spec.name)
    sets: list[Wanted] = []
    if any(spec.standby for spec in able):
        for slots in _connected(able, groups):
            members = tuple({spec.name: spec for spec, _ in slots}.values())
            names = frozenset(name for spec, slot in slots for name in volumes_in(spec, slot))
            if names and (asked := [spec.standby for spec in members if spec.standby]):
                copies, loss_s = max(p.copies for p in asked), min(p.max_loss_s for p in asked)
                policy = StandbyPolicy(copies=copies, max_loss_s=loss_s)
                policy = next((one for one in asked if one.streams), policy)
                sets.append(Wanted(names=names, members=members, policy=policy))
    mounted = {name for spec in able for slot in _slots(spec) for name in volumes_in(spec, slot)}
    return Wishes(sets=sets, plain=frozenset(mounted).difference(*(one.names for one in sets)))


def volumes_in(spec: ServiceSpec, slot: int) -> list[str]:
    """Return the slot's volumes that can be in a set: named ones that the engine itself keeps."""
    mounts = (one for one in spec.task.mounts if one.kind is MountKind.VOLUME and one.source)
    own = (one for one in mounts if not is_shared(one) and not one.driver_options)
    names = (name_for(one.source or "", spec.name, str(slot)) for one in own)
    return [name for name in names if NAME.fullmatch(name)]


def _can_move(spec: ServiceSpec) -> bool:
    is_container = spec.task.runtime is RuntimeKind.DOCKER and spec.backup is None
    return is_container and not spec.mode.is_global


def _slots(spec: ServiceSpec) -> range:
    """Return the slots to look at. A service that is scaled to zero keeps its first slot's data."""
    differ = any("{{" in (one.source or "") for one in spec.task.mounts)
    return range(1, 1 + max(1, min(most_replicas(spec), MAX_SETS) if differ else 1))


def _bonds(spec: ServiceSpec, slot: int, groups: Mapping[str, Group]) -> Iterator[tuple[str, ...]]:
    """Yield keys that the slot has in common with each slot that must run on its node."""
    yield ("slot", spec.name, str(slot))
    yield from (("volume", name) for name in volumes_in(spec, slot))
    if spec.task.anchor_service is not None:
        yield ("slot", spec.task.anchor_service, str(slot))
    if spec.name in groups:
        yield ("group", groups[spec.name].names[0])


def _connected(
    specs: Sequence[ServiceSpec], groups: Mapping[str, Group]
) -> Iterator[list[tuple[ServiceSpec, int]]]:
    """Yield each list of slots that bonds connect, in the order of the specs."""
    slots = [(spec, slot) for spec in specs for slot in _slots(spec)]
    bonds = [list(_bonds(spec, slot, groups)) for spec, slot in slots]
    sharing: dict[tuple[str, ...], list[int]] = {}
    for number, keys in enumerate(bonds):
        for key in keys:
            sharing.setdefault(key, []).append(number)
    for first, keys in enumerate(bonds):
        found, open_keys = {first}, list(keys) if keys[0] in sharing else []
        if not open_keys:
            continue
        while open_keys:
            new = set(sharing.pop(open_keys.pop(), ())) - found
            found |= new
            open_keys += (key for number in new for key in bonds[number])
        yield [slots[number] for number in sorted(found)]
