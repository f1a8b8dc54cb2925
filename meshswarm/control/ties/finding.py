"""Find what ties services to each other: paths, networks and addresses of one host."""

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import groupby
from operator import attrgetter
from typing import Any

from attrs import field, frozen

from meshswarm.model.host_data import (
    TOGETHER,
    data_paths,
    is_of_host,
    is_shared,
    is_shared_path,
    path_of,
)
from meshswarm.model.network import NetworkMode
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.volume import MountKind

_OF_ENGINE = frozenset(mode.value for mode in NetworkMode)
"""The networks that every engine has. Files for Swarm name them as external networks."""


@frozen(kw_only=True)
class Tie:
    """A reason why some services must run on one node."""

    services: tuple[str, ...]
    reason: str
    """The end of a sentence that begins with "they"."""


@frozen(kw_only=True)
class Group:
    """Services and jobs whose tasks all run on one node."""

    members: tuple[ServiceSpec, ...]
    ties: tuple[Tie, ...]
    known: dict[str, Any] = field(factory=dict, init=False, eq=False, repr=False)
    """The results that `groups` keeps, since every task of every member asks for them."""

    @cached_property
    def names(self) -> tuple[str, ...]:
        """The names of the members, sorted."""
        return tuple(one.name for one in self.members)

    def reasons(self, name: str | None = None) -> str:
        """Return the reasons of all ties, or of those of one member, as a part of a sentence."""
        return " and ".join(list(self._reasons.get(name, ()))[:3])

    @cached_property
    def _reasons(self) -> dict[str | None, dict[str, None]]:
        found: dict[str | None, dict[str, None]] = {}
        for tie in self.ties:
            for name in (None, *tie.services):
                found.setdefault(name, {})[tie.reason] = None
        return found


def groups_of(specs: Iterable[ServiceSpec], spanning: Collection[str] = ()) -> list[Group]:
    """Return the groups among these services and jobs.

    `spanning` are networks that are known to span hosts, besides those that the specs define.
    Global services are in no group, since they run beside every task anyway.
    """
    everyone = sorted(specs, key=attrgetter("name"))
    able = [one for one in everyone if _can_be_tied(one)]
    by_stack = sorted(able, key=_stack_of)
    stacks = [list(some) for _, some in groupby(by_stack, key=_stack_of)]
    ties = [*_by_networks(able, {*spanning, *_defined_networks(everyone)})]
    ties += [tie for stack in stacks for tie in (*_by_paths(stack), *_by_host_network(stack))]
    if not ties:
        return []
    # The scheduler has rules of its own for these pairs. They join a group so that both agree.
    further = [tie for stack in stacks for tie in _by_other_rules(stack)]
    tied, by_name = {name for tie in ties for name in tie.services}, {s.name: s for s in able}
    return [
        Group(members=tuple(by_name[name] for name in sorted(names)), ties=tuple(own))
        for names, own in _connected([*ties, *further])
        if not tied.isdisjoint(names)
    ]


def _stack_of(spec: ServiceSpec) -> str:
    """Return the service's stack. If it has none, go by its name, as limited keys do."""
    return spec.stack or spec.name.rpartition("_")[0]


def _can_be_tied(spec: ServiceSpec) -> bool:
    is_free = spec.mode.is_global or spec.labels.get(TOGETHER, "").lower() == "false"
    return spec.task.runtime is RuntimeKind.DOCKER and spec.backup is None and not is_free


def _defined_networks(specs: Iterable[ServiceSpec]) -> set[str]:
    uses = (use for spec in specs for use in spec.task.networks)
    return {use.name for use in uses if not use.external and not use.why_local}


def _by_networks(specs: Sequence[ServiceSpec], spanning: Collection[str]) -> Iterator[Tie]:
    """Yield a tie for each network within one host that several services use, in any stack."""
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
            yield Tie(services=tuple(names), reason=f"are in the network {network}, {why}")


def _by_paths(stack: Sequence[ServiceSpec]) -> Iterator[Tie]:
    """Yield a tie for each path that one service writes, and others mount wholly or in part."""
    at: dict[str, set[str]] = {}
    below: dict[str, set[str]] = {}
    for spec in stack:
        for path in map(path_of, spec.task.mounts):
            if path and not is_shared_path(spec, path):
                at.setdefault(path, set()).add(spec.name)
                for folder in _folders_of(path):
                    below.setdefault(folder, set()).add(spec.name)
    for path in sorted({path for spec in stack for path in data_paths(spec)}):
        around = (at.get(one, ()) for one in _folders_of(path) if not is_of_host(one))
        names = below[path].union(*around)
        if len(names) > 1 and "{{" not in path:
            yield Tie(services=tuple(sorted(names)), reason=f"share the path {path}")


def _folders_of(path: str) -> Iterator[str]:
    """Yield the path, and each of its parent folders except the root."""
    while path:
        yield path
        path = path.rpartition("/")[0]


def _by_host_network(stack: Sequence[ServiceSpec]) -> Iterator[Tie]:
    """Yield the ties of services that find each other at the addresses of their host.

    A service with several replicas was written for several hosts, so it has no such tie.
    """
    single = [one for one in stack if _is_single(one)]
    inside = [one.name for one in single if _has_host_network(one)]
    ports = [(one.name, port) for one in single for port in one.task.ports]
    listening = [name for name, port in ports if port.published and not port.is_ingress]
    calling = [
        one.name for one in single if "host-gateway" in str(one.task.options.get("extra_hosts"))
    ]
    if len(inside) > 1:
        yield Tie(services=tuple(inside), reason="meet in the host's network")
    for callers, called in ((inside, listening), (calling, [*inside, *listening])):
        if callers and called and len(names := sorted({*callers, *called})) > 1:
            yield Tie(services=tuple(names), reason="meet at ports of their host")


def _has_host_network(spec: ServiceSpec) -> bool:
    names = (use.name for use in spec.task.networks if use.external)
    return spec.task.network_mode is NetworkMode.HOST or NetworkMode.HOST.value in names


def _by_other_rules(stack: Sequence[ServiceSpec]) -> Iterator[Tie]:
    """Yield the ties by shared namespaces, required affinities and named volumes."""
    names, single = {one.name for one in stack}, {one.name for one in stack if _is_single(one)}
    volumes: dict[str, dict[str, None]] = {}
    for spec in stack:
        if (anchor := spec.task.anchor_service) is not None and anchor in names:
            yield Tie(services=(spec.name, anchor), reason=f"share their {spec.task.shared}")
        for rule in spec.task.placement.affinities:
            if rule.is_required and not rule.is_apart and rule.service in single:
                yield Tie(services=(spec.name, rule.service), reason="have an affinity")
        for mount in spec.task.mounts if spec.name in single else ():
            if mount.kind is MountKind.VOLUME and mount.source and not is_shared(mount):
                volumes.setdefault(mount.source, {})[spec.name] = None
    for volume, users in sorted(volumes.items()):
        if len(users) > 1 and "{{" not in volume:
            yield Tie(services=tuple(users), reason=f"share the volume {volume}")


def _is_single(spec: ServiceSpec) -> bool:
    return most_replicas(spec) <= 1


def most_replicas(spec: ServiceSpec) -> int:
    """Return how many replicas the service can have without a change by a user."""
    return spec.autoscale.max if spec.autoscale else spec.replicas


def _connected(ties: Sequence[Tie]) -> list[tuple[set[str], list[Tie]]]:
    """Return the services that ties connect, directly or through others, each with these ties."""
    sets: dict[str, set[str]] = {}
    for tie in ties:
        touched = [sets.setdefault(name, {name}) for name in tie.services]
        largest = max(touched, key=len)
        for name in tie.services:
            if (other := sets[name]) is not largest:
                largest |= other
                sets |= dict.fromkeys(other, largest)
    found: dict[int, tuple[set[str], list[Tie]]] = {}
    for tie in ties:
        names = sets[tie.services[0]]
        found.setdefault(id(names), (names, []))[1].append(tie)
    return sorted(found.values(), key=lambda one: min(one[0]))
