"""Find the priority with which a service is scheduled: a database inherits that of its app.

Otherwise an important app would displace the data without which it cannot work. A negative
priority marks a service as dispensable, so such a service inherits none.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping

from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.model.host_data import data_paths
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.store.view import View

_recent: tuple[object, Mapping[str, int]] = (None, {})
"""The last table of services, with its inherited priorities. A pass asks for them very often."""


def priority_of(view: View, service: Service) -> int:
    """Return the service's own priority, or the greater one that it inherits."""
    global _recent
    services, found = _recent
    if services is not view.services:
        found = inherited([one.spec for one in view.services.values()])
        _recent = view.services, found
    return found.get(service.spec.name, service.spec.priority)


def inherited(specs: Collection[ServiceSpec]) -> dict[str, int]:
    """Return the priorities that exceed a service's own, by the service's name."""
    important = sorted((one for one in specs if one.priority > 0), key=lambda one: -one.priority)
    if not important:
        return {}
    named = {one.name: one for one in specs}
    needed = _needs(important, named)
    heirs: set[str] = set()
    waiting = [name for name in needed if _keeps_data(named[name])]
    while waiting:
        if (name := waiting.pop()) in needed and name not in heirs:
            heirs.add(name)
            waiting.append(named[name].task.anchor_service or "")  # a task ends with its anchor
    return {name: needed[name] for name in heirs if 0 <= named[name].priority < needed[name]}


def _needs(important: list[ServiceSpec], named: Mapping[str, ServiceSpec]) -> dict[str, int]:
    """Return for each needed service the priority of the first important one that needs it.

    A service needs those that it depends on, also through others, and its stack's with a standby.
    """
    databases: defaultdict[str, list[str]] = defaultdict(list)
    for one in named.values():
        if one.stack and one.standby:
            databases[one.stack].append(one.name)
    found: dict[str, int] = {}
    for user in important:
        waiting = [user.name, *databases.pop(user.stack or "", ())]
        while waiting:
            if (name := waiting.pop()) in named and name not in found:
                found[name] = user.priority
                waiting += (one.service for one in named[name].depends_on)
    return found


def _keeps_data(spec: ServiceSpec) -> bool:
    return bool(spec.standby or volumes_of(spec.task) or data_paths(spec))
