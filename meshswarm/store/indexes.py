"""Update secondary indexes, which are persistent maps: each function returns a new index."""

from collections.abc import Mapping, Sequence

from meshswarm.ids import ServiceId, TaskId, Version
from meshswarm.model.file import pin_key
from meshswarm.model.service import Revision, Service
from meshswarm.model.stack_revision import StackRevision
from meshswarm.model.task import Task
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import IdSet, revision_key


def with_one[K, Id: str](index: Map[K, IdSet[Id]], key: K, member: Id) -> Map[K, IdSet[Id]]:
    """Return the index with one more member under the key."""
    return index.set(key, index.get(key, Map()).set(member, None))


def with_all[K, Id: str](
    index: Map[K, IdSet[Id]], members: Mapping[K, Sequence[Id]]
) -> Map[K, IdSet[Id]]:
    """Return the index with these members added."""
    outer = index.mutate()
    for key, ids in members.items():
        inner = index.get(key, Map()).mutate()
        for member in ids:
            inner[member] = None
        outer[key] = inner.finish()
    return outer.finish()


def _without[Id: str](members: IdSet[Id], fewer: Sequence[Id]) -> IdSet[Id]:
    """Return the set without some members.

    If few members are left, the set is built anew: removing a member costs three times as much as
    adding one.
    """
    if 2 * len(fewer) > len(members):
        gone = set(fewer)
        return Map((member, None) for member in members if member not in gone)
    left = members.mutate()
    for member in fewer:
        del left[member]
    return left.finish()


def counted[K, Id: str](
    index: Map[K, Map[int, int]], more: Mapping[tuple[K, int], int]
) -> Map[K, Map[int, int]]:
    """Return the counts with these changes added. A count of zero is removed."""
    for (key, number), change in more.items():
        counts = index.get(key, Map())
        left = counts.get(number, 0) + change
        if left:
            counts = counts.set(number, left)
        elif number in counts:
            counts = counts.delete(number)
        index = index.set(key, counts) if counts else index.delete(key)
    return index


def without_all[K, Id: str](
    index: Map[K, IdSet[Id]], members: Mapping[K, Sequence[Id]]
) -> Map[K, IdSet[Id]]:
    """Return the index without these members. A key without members is removed."""
    outer = index.mutate()
    for key, ids in members.items():
        left = _without(index[key], ids)
        if left:
            outer[key] = left
        else:
            del outer[key]
    return outer.finish()


def without_one[K, Id: str](index: Map[K, IdSet[Id]], key: K, member: Id) -> Map[K, IdSet[Id]]:
    """Return the index without one member. A key without members is removed."""
    members = index[key].delete(member)
    return index.set(key, members) if members else index.delete(key)


def with_task(
    index: Map[ServiceId, IdSet[TaskId]], before: Task | None, after: Task | None
) -> Map[ServiceId, IdSet[TaskId]]:
    """Return the index of leaving tasks after a task was written or deleted."""
    if before is not None and before.leaves and before.is_live:
        index = without_one(index, before.service_id, before.id)
    if after is not None and after.leaves and after.is_live:
        index = with_one(index, after.service_id, after.id)
    return index


def with_addresses(
    index: Map[str, Map[str, TaskId]], before: Task | None, after: Task | None
) -> Map[str, Map[str, TaskId]]:
    """Return the index of held addresses after a task was written or deleted."""
    if before is not None and before.addresses:
        for network, address in before.held_addresses.items():
            held = index.get(network, Map())
            if held.get(address) == before.id:  # a watcher may have seen the next holder already
                held = held.delete(address)
                index = index.set(network, held) if held else index.delete(network)
    if after is not None and after.addresses:
        for network, address in after.held_addresses.items():
            index = index.set(network, index.get(network, Map()).set(address, after.id))
    return index


def with_dependent(
    index: Map[str, IdSet[ServiceId]], before: Service | None, after: Service | None
) -> Map[str, IdSet[ServiceId]]:
    """Return the index of dependents after a service was written or deleted."""
    old = {dependency.service for dependency in before.spec.depends_on} if before else set()
    new = {dependency.service for dependency in after.spec.depends_on} if after else set()
    if before is not None:
        for name in sorted(old - new):
            index = without_one(index, name, before.id)
    if after is not None:
        for name in sorted(new - old):
            index = with_one(index, name, after.id)
    return index


# --- the contents of configs and secrets that revisions use ---------------------------------------


Pinning = Revision | StackRevision
Pins = Map[str, Map[Version, IdSet[str]]]


def repinned(pins: Pins, before: Pinning | None, after: Pinning | None) -> tuple[Pins, list[str]]:
    """Return the index after a revision was written or deleted, and the keys of the contents that
    no revision uses any more."""
    had, has = _pins_of(before), _pins_of(after)
    for name, version, key in has - had:
        pins = pins.set(name, with_one(pins.get(name, Map()), version, key))
    freed: list[str] = []
    for name, version, key in sorted(had - has):
        versions = without_one(pins[name], version, key)
        pins = pins.set(name, versions) if versions else pins.delete(name)
        if version not in versions:
            freed.append(f"{name}/{version}")
    return pins, freed


def _pins_of(row: Pinning | None) -> set[tuple[str, Version, str]]:
    if row is None:
        return set()
    if isinstance(row, StackRevision):
        return {(pin_key(file.kind, file.name), file.version, row.pin) for file in row.files}
    key = revision_key(row.service_id, row.number)
    return {(pin_key(use.kind, use.source), use.version, key) for use in row.task.files}
