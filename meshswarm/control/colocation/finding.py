"""Define which services must share a node.

The scheduler follows namespaces and affinities by rules of its own. It places a
`ColocatedGroup` as one. `bonds_of` states the result of both, slot by slot: slots with a common
bond move together. Volume groups (`units_of`) and moves of volumes (`scheduling.units`) are both
derived from it.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property, partial
from itertools import groupby
from operator import attrgetter
from typing import Any

from attrs import field, frozen

from meshswarm.model.host_data import (
    common_volumes,
    data_paths,
    is_of_host,
    is_shared,
    is_shared_path,
    may_run_apart,
    most_replicas,
    path_of,
)
from meshswarm.model.network import NetworkMode
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.volume import MountKind
from meshswarm.store.handlers.standby.volume_groups import MAX_VOLUME_GROUPS
from meshswarm.store.lookups.volumes import name_for

_OF_ENGINE = frozenset(mode.value for mode in NetworkMode)
"""The networks that every engine has. Files for Swarm name them as external networks."""


@frozen(kw_only=True)
class Colocation:
    """A reason why all tasks of some services must run on one node."""

    services: tuple[str, ...]
    reason: str
    """The end of a sentence that begins with "they"."""
    is_of_host: bool = True
    """Whether they meet at a path, network, address or volume group of their host."""
    volume: str = ""
    """The named volume that they share, if that is the reason."""


@frozen(kw_only=True)
class ColocatedGroup:
    """Services and jobs whose tasks all run on one node."""

    members: tuple[ServiceSpec, ...]
    colocations: tuple[Colocation, ...]
    known: dict[str, Any] = field(factory=dict, init=False, eq=False, repr=False)
    """The results that `groups` keeps, since every task of every member asks for them."""

    @cached_property
    def names(self) -> tuple[str, ...]:
        """The names of the members, sorted."""
        return tuple(member.name for member in self.members)

    @cached_property
    def is_of_host(self) -> bool:
        """Whether some members meet at a path, network or address of their host."""
        return any(colocation.is_of_host for colocation in self.colocations)

    @cached_property
    def volumes(self) -> frozenset[str]:
        """The named volumes that several tasks of the members share."""
        return frozenset(filter(None, (colocation.volume for colocation in self.colocations)))

    def reasons(self, name: str | None = None) -> str:
        """Return why the group, or one member, is co-located, as a part of a sentence."""
        return " and ".join(list(self._reasons.get(name, ()))[:3])

    @cached_property
    def _reasons(self) -> dict[str | None, dict[str, None]]:
        found: dict[str | None, dict[str, None]] = {}
        for colocation in self.colocations:
            for name in (None, *colocation.services):
                found.setdefault(name, {})[colocation.reason] = None
        return found


def groups_of(specs: Iterable[ServiceSpec], spanning: Collection[str] = ()) -> list[ColocatedGroup]:
    """Return the groups among these services and jobs.

    `spanning` are networks that are known to span hosts, besides those that the specs define.
    Global services are in no group, since they run beside every task anyway.
    """
    everyone = sorted(specs, key=attrgetter("name"))
    able = [spec for spec in everyone if _can_be_colocated(spec)]
    by_stack = sorted(able, key=_stack_of)
    stacks = [list(some) for _, some in groupby(by_stack, key=_stack_of)]
    colocations = [*_by_networks(able, {*spanning, *_defined_networks(everyone)})]
    colocations += [
        colocation
        for stack in stacks
        for colocation in (*_by_paths(stack), *_by_host_network(stack))
    ]
    colocations += [colocation for stack in stacks for colocation in _by_joint_data(stack)]
    colocations += _by_volumes(able)
    if not colocations and not any(spec.standby for spec in able):
        return []
    # The scheduler has rules of its own for these pairs. They join a group so that both agree.
    further = [colocation for stack in stacks for colocation in _by_other_rules(stack)]
    by_name = {spec.name: spec for spec in able}
    found = (
        ColocatedGroup(
            members=tuple(by_name[name] for name in sorted(names)), colocations=tuple(own)
        )
        for names, own in _connected([*colocations, *further])
    )
    return [
        group
        for group in found
        if group.is_of_host or group.volumes or _follows_takeovers(group.members)
    ]


def _follows_takeovers(specs: Sequence[ServiceSpec]) -> bool:
    """Return whether a takeover must take the target of an affinity along to its node."""
    needed = {name for spec in specs for name in partners_of(spec)}
    askers = [spec for spec in specs if spec.standby]
    is_pulled = any(spec.name in needed and not spec.standby for spec in specs)
    return is_pulled and bool(askers) and all(map(_is_single, askers))


def bonds_of(
    spec: ServiceSpec, slot: str, volumes: Iterable[str], groups: Mapping[str, ColocatedGroup]
) -> set[str]:
    """Return the slot's bonds: its volumes, itself, its main container and its co-located group."""
    bonds = {f"volume:{name}" for name in volumes}
    bonds |= {f"{name} {slot}" for name in (spec.name, spec.task.main_service) if name}
    if spec.name in groups and groups[spec.name].is_of_host:
        bonds.add(f"group:{groups[spec.name].names[0]}")
    return bonds


def bonded[Slot: (tuple[str, int], tuple[str, str])](
    bonds: Mapping[Slot, set[str]], starts: Iterable[Sequence[Slot]]
) -> Iterator[list[Slot]]:
    """Yield each start with all slots that share its bonds, directly or through other slots.

    Nearer slots come first. No slot is yielded twice, so a later start may give an empty list.
    """
    holders: dict[str, list[Slot]] = {}
    for slot, own in bonds.items():
        for bond in own:
            holders.setdefault(bond, []).append(slot)
    seen: set[Slot] = set()
    for start in starts:
        unit = [slot for slot in start if slot not in seen]
        seen.update(unit)
        for slot in unit:  # the list grows until nothing is joined to it any more
            reached = {other for bond in bonds[slot] for other in holders.pop(bond, ())} - seen
            unit += sorted(reached)
            seen |= reached
        yield unit


def units_of(
    specs: Sequence[ServiceSpec], groups: Mapping[str, ColocatedGroup], *, by_affinity: bool = True
) -> list[list[tuple[ServiceSpec, int]]]:
    """Return each list of slots that must share a node. `groups` has the co-located groups.

    With `by_affinity`, a required affinity for a single replica of the same stack is a bond too.
    """
    named = {spec.name: spec for spec in specs}
    single = {(_stack_of(x), x.name) for x in specs if by_affinity and _is_single(x)}
    bonds: dict[tuple[str, int], set[str]] = {}
    for name, spec in named.items():
        partners = {f"{x} 1" for x in partners_of(spec) if (_stack_of(spec), x) in single}
        for slot in slots_in(spec):
            volumes = (name_for(source, name, str(slot)) for source in _local_volumes(spec))
            bonds[name, slot] = bonds_of(spec, str(slot), volumes, groups) | partners
    units = filter(None, bonded(bonds, ([slot] for slot in sorted(bonds))))
    return [[(named[name], slot) for name, slot in sorted(unit)] for unit in units]


def slots_in(spec: ServiceSpec) -> range:
    """Return the slots that differ in their mounts. A service without replicas keeps its first."""
    differ = any("{{" in (mount.source or "") for mount in spec.task.mounts)
    return range(1, 1 + max(1, min(most_replicas(spec), MAX_VOLUME_GROUPS) if differ else 1))


def _stack_of(spec: ServiceSpec) -> str:
    """Return the service's stack. If it has none, go by its name, as limited keys do."""
    return spec.stack or spec.name.rpartition("_")[0]


def _can_be_colocated(spec: ServiceSpec) -> bool:
    is_container = spec.task.runtime is RuntimeKind.DOCKER and spec.backup is None
    return is_container and not may_run_apart(spec)


def _defined_networks(specs: Iterable[ServiceSpec]) -> set[str]:
    uses = (use for spec in specs for use in spec.task.networks)
    return {use.name for use in uses if not use.external and not use.why_local}


def _by_networks(specs: Sequence[ServiceSpec], spanning: Collection[str]) -> Iterator[Colocation]:
    """Yield a `Colocation` for each network within one host that several services use, in any
    stack."""
    users: dict[str, list[str]] = {}
    obstacles: dict[str, str] = {}
    for spec in specs:
        for use in spec.task.networks:
            if use.external and use.name in _OF_ENGINE:
                continue
            users.setdefault(use.name, []).append(spec.name)
            if use.why_local:
                obstacles[use.name] = f"which `{use.why_local}` keeps within one host"
    for network, names in sorted(users.items()):
        if len(names) > 1 and (network in obstacles or network not in spanning):
            why = obstacles.get(network, "which was made by hand and ends at its host")
            yield Colocation(services=tuple(names), reason=f"are in the network {network}, {why}")


def _by_paths(stack: Sequence[ServiceSpec]) -> Iterator[Colocation]:
    """Yield a `Colocation` for each path that one service writes, and others mount wholly or in
    part."""
    at: dict[str, set[str]] = {}
    below: dict[str, set[str]] = {}
    for spec in stack:
        for path in map(path_of, spec.task.mounts):
            if path and not is_shared_path(spec, path):
                at.setdefault(path, set()).add(spec.name)
                for folder in _folders_of(path):
                    below.setdefault(folder, set()).add(spec.name)
    for path in sorted({path for spec in stack for path in data_paths(spec)}):
        around = (at.get(folder, ()) for folder in _folders_of(path) if not is_of_host(folder))
        names = below[path].union(*around)
        if len(names) > 1 and "{{" not in path:
            yield Colocation(services=tuple(sorted(names)), reason=f"share the path {path}")


def _folders_of(path: str) -> Iterator[str]:
    """Yield the path, and each of its parent folders except the root."""
    while path:
        yield path
        path = path.rpartition("/")[0]


def _by_host_network(stack: Sequence[ServiceSpec]) -> Iterator[Colocation]:
    """Yield a `Colocation` for services that find each other at the addresses of their host.

    A service with several replicas was written for several hosts, so it is left out.
    """
    single = [spec for spec in stack if _is_single(spec)]
    inside = [spec.name for spec in single if _has_host_network(spec)]
    ports = [(spec.name, port) for spec in single for port in spec.task.ports]
    listening = [name for name, port in ports if port.published and not port.is_ingress]
    calling = [
        spec.name for spec in single if "host-gateway" in str(spec.task.options.get("extra_hosts"))
    ]
    if len(inside) > 1:
        yield Colocation(services=tuple(inside), reason="meet in the host's network")
    for callers, called in ((inside, listening), (calling, [*inside, *listening])):
        if callers and called and len(names := sorted({*callers, *called})) > 1:
            yield Colocation(services=tuple(names), reason="meet at ports of their host")


def _by_joint_data(stack: Sequence[ServiceSpec]) -> Iterator[Colocation]:
    """Yield the `Colocation` of the services whose volumes are copied as one state."""
    names = tuple(spec.name for spec in stack if spec.standby and spec.standby.is_joint)
    if len(names) > 1:
        yield Colocation(services=names, reason="share a standby")


def _by_volumes(specs: Sequence[ServiceSpec]) -> Iterator[Colocation]:
    """Yield a `Colocation` for each named volume that several tasks mount, in any stack."""
    users: dict[str, list[ServiceSpec]] = {}
    for spec in specs:
        for volume in common_volumes(spec):
            users.setdefault(volume, []).append(spec)
    for volume, some in sorted(users.items()):
        if len(some) > 1 or not _is_single(some[0]):
            names, reason = tuple(spec.name for spec in some), f"share the volume {volume}"
            yield Colocation(services=names, reason=reason, is_of_host=False, volume=volume)


def _has_host_network(spec: ServiceSpec) -> bool:
    names = (use.name for use in spec.task.networks if use.external)
    return spec.task.network_mode is NetworkMode.HOST or NetworkMode.HOST.value in names


def _by_other_rules(stack: Sequence[ServiceSpec]) -> Iterator[Colocation]:
    """Yield a `Colocation` for each shared namespace and required affinity."""
    names, single = (
        {service.name for service in stack},
        {service.name for service in stack if _is_single(service)},
    )
    colocation = partial(Colocation, is_of_host=False)
    for spec in stack:
        if (main := spec.task.main_service) is not None and main in names:
            yield colocation(services=(spec.name, main), reason=f"share their {spec.task.shared}")
        for name in filter(single.__contains__, partners_of(spec)):
            yield colocation(services=(spec.name, name), reason="have an affinity")


def partners_of(spec: ServiceSpec) -> list[str]:
    """Return the services for which this one has a required affinity."""
    return [x.service for x in spec.task.placement.affinities if x.is_required and not x.is_apart]


def _local_volumes(spec: ServiceSpec) -> list[str]:
    mounts = (mount for mount in spec.task.mounts if mount.kind is MountKind.VOLUME)
    return [mount.source for mount in mounts if mount.source and not is_shared(mount)]


def _is_single(spec: ServiceSpec) -> bool:
    return most_replicas(spec) <= 1


def _connected(colocations: Sequence[Colocation]) -> list[tuple[set[str], list[Colocation]]]:
    """Return the co-located groups, joined directly or through others, each with its reasons."""
    sets: dict[str, set[str]] = {}
    for colocation in colocations:
        touched = [sets.setdefault(name, {name}) for name in colocation.services]
        largest = max(touched, key=len)
        for name in colocation.services:
            if (other := sets[name]) is not largest:
                largest |= other
                sets |= dict.fromkeys(other, largest)
    found: dict[int, tuple[set[str], list[Colocation]]] = {}
    for colocation in colocations:
        names = sets[colocation.services[0]]
        found.setdefault(id(names), (names, []))[1].append(colocation)
    return sorted(found.values(), key=lambda pair: min(pair[0]))
