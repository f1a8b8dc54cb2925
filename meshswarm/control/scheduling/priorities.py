"""Find the priority with which a service is scheduled: a database inherits that of its app.

Otherwise an important app would displace the data without which it cannot work. A negative
priority marks a service as dispensable, so such a service inherits none. Only the specs count, not
what runs: a priority that changed during a takeover could take away the room that it counted on.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.model.host_data import data_paths
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.model.standby import VolumeSet
from meshswarm.store.view import View

Links = Mapping[str, Sequence[str]]

_recent: tuple[object, object, Mapping[str, int]] = (None, None, {})
"""The last tables of services and sets, with the inherited priorities. A pass asks often."""


def priority_of(view: View, service: Service) -> int:
    """Return the service's own priority, or the greater one that it inherits."""
    global _recent
    services, sets, found = _recent
    if services is not view.services or sets is not view.volume_sets:
        found = inherited([one.spec for one in view.services.values()], view.volume_sets.values())
        _recent = view.services, view.volume_sets, found
    return found.get(service.spec.name, service.spec.priority)


def inherited(specs: Collection[ServiceSpec], sets: Iterable[VolumeSet]) -> dict[str, int]:
    """Return the priorities that exceed a service's own, by the service's name."""
    important = sorted((one for one in specs if one.priority > 0), key=lambda one: -one.priority)
    if not important:
        return {}
    named = {one.name: one for one in specs}
    uses = {one.name: [rule.service for rule in one.depends_on] for one in specs}
    databases, beside = _first_databases(specs), _companions(specs, sets)
    needed, reached, found = set[str](), set[str](), dict[str, int]()
    for user in important:
        first = [user.name, *databases.get(user.stack or "", ())]
        keepers = [name for name in _reach(first, uses, needed) if _is_heir(named[name])]
        heirs = (named[name] for name in _reach(keepers, beside, reached))
        found |= {one.name: user.priority for one in heirs if 0 <= one.priority < user.priority}
    return found


def _reach(first: Iterable[str], links: Links, seen: set[str]) -> Iterator[str]:
    """Yield these services and all to which links lead, unless they were `seen`. Add them to it."""
    waiting = list(first)
    while waiting:
        if (name := waiting.pop()) in links and name not in seen:
            seen.add(name)
            waiting += links[name]
            yield name


def _first_databases(specs: Iterable[ServiceSpec]) -> Links:
    """Return each stack's services with a standby, without those that the user has ranked lower.

    PostgreSQL is only compared with its own kind, since the other service may well be its app.
    """
    stacks: defaultdict[str, list[ServiceSpec]] = defaultdict(list)
    for one in specs:
        if one.stack and one.standby:
            stacks[one.stack].append(one)

    def is_first(one: ServiceSpec, others: list[ServiceSpec]) -> bool:
        return all(x.priority <= one.priority for x in others if _streams(x) or not _streams(one))

    return {stack: [x.name for x in found if is_first(x, found)] for stack, found in stacks.items()}


def _companions(specs: Collection[ServiceSpec], sets: Iterable[VolumeSet]) -> Links:
    """Return for each service those that move with it: by a shared namespace, or a volume set."""
    found: dict[str, list[str]] = {one.name: [] for one in specs}
    for one in specs:
        if (anchor := one.task.anchor_service or "") in found:
            found[one.name].append(anchor)
            found[anchor].append(one.name)
    databases = {one.name for one in specs if one.standby and one.priority >= 0}
    for row in sets:
        for name in databases.intersection(row.services):
            found[name] += row.services
    return found


def _streams(spec: ServiceSpec) -> bool:
    return spec.standby is not None and spec.standby.streams


def _is_heir(spec: ServiceSpec) -> bool:
    """Return whether the service keeps data, and is not dispensable."""
    return spec.priority >= 0 and bool(spec.standby or volumes_of(spec.task) or data_paths(spec))
