"""Keep the index of the contents of configs and secrets that revisions use."""

from meshswarm.ids import Version
from meshswarm.model.file import pin_key
from meshswarm.model.service import Revision
from meshswarm.model.stack_revision import StackRevision
from meshswarm.store.indexes import with_one, without_one
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import IdSet, revision_key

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
