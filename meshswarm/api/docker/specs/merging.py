"""Apply a client's change to a spec, and keep everything that the client could not see.

This is a three-way merge. `before` is our reading of what the client was shown, `after` our reading
of what it has posted, and `present` the spec in the store.
"""

from collections.abc import Hashable, Mapping, Sequence
from typing import Any

import attrs

from meshswarm.api.docker.specs.names import security_option
from meshswarm.model.file import FileUse
from meshswarm.model.network import NetworkUse, Port
from meshswarm.model.resources import DeviceRequest
from meshswarm.model.volume import Mount

_KEYED = frozenset({"ports", "mounts", "networks", "files", "devices", "security_opt"})
"""The lists whose items are merged one by one. Other lists are replaced as a whole."""


def merged(before: Any, after: Any, present: Any, *, name: str = "") -> Any:
    """Return `present` with the changes from `before` to `after`. None stands for a missing key."""
    if before == after:
        return present
    three = (before, after, present)
    if name in _KEYED and all(isinstance(one, tuple | list | None) for one in three):
        items = _merged_items(before or (), after or (), present or ())
        return (items or None) if name == "security_opt" else tuple(items)
    if all(attrs.has(type(one)) for one in three):
        fields = (field.name for field in attrs.fields(type(present)))
        changes = {key: merged(*(getattr(one, key) for one in three), name=key) for key in fields}
        return attrs.evolve(present, **changes)
    if all(isinstance(one, Mapping) for one in three):
        values = {
            key: merged(before.get(key), after.get(key), present.get(key), name=key)
            for key in {**present, **after}
        }
        return {key: value for key, value in values.items() if value is not None}
    return after


def _merged_items(before: Sequence[Any], after: Sequence[Any], present: Sequence[Any]) -> list[Any]:
    old, new, own = _by_key(before), _by_key(after), _by_key(present)
    items = {
        key: merged(old[key], item, own[key]) if key in old and key in own else item
        for key, item in new.items()
    }
    items |= {key: item for key, item in own.items() if key not in old and key not in new}
    # Docker's command line sorts mounts at every update, which must not replace the tasks.
    return list(present if items == own else items.values())


def _by_key(items: Sequence[Any]) -> dict[tuple[Hashable, int], Any]:
    """Return the items by identity. Those that differ only where Docker cannot see are counted."""
    found: dict[tuple[Hashable, int], Any] = {}
    counts: dict[Hashable, int] = {}
    for item in items:
        identity = _identity(item)
        counts[identity] = counts.get(identity, 0) + 1
        found[identity, counts[identity]] = item
    return found


def _identity(item: object) -> Hashable:
    match item:
        case Port():
            return item.inside, item.is_ingress
        case Mount():
            return item.kind, item.source, item.target
        case NetworkUse():
            return item.name
        case FileUse():
            return item.kind, item.source, item.target
        case DeviceRequest():
            return item.kind, bool(item.ids), item.capabilities
    return security_option(str(item))[0]
