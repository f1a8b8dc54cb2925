"""Check a restore that a client without the role `admin` has planned.

The leader and the agents trust every field of the row. So the row may only have the fields that are
listed here, and each of them must agree with the cluster's state.
"""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.errors import Denied
from meshswarm.model.backup import Opening, OriginKind, Part, PartKind, Restore, trial_name
from meshswarm.model.volume_backup import VOLUME_NAME, name_parts
from meshswarm.store.lookups.owners import STACK, VOLUME, Named
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.lookups.volume_transfers import tasks_using
from meshswarm.store.view import View

_ALLOWED = (
    *("id", "title", "backup", "node_id", "parts", "empties", "folders", "replaces"),
    *("slots", "trials", "imports", "is_joint", "origin", "sources", "paths", "goal"),
)


def check_restore(view: View, row: Restore, client: str, *, is_limited: bool) -> None:
    """Raise `Denied` unless the row restores only data, from the sources that it names."""
    opening = row.opening and Opening(stack=row.opening.stack, is_idle=row.opening.is_idle)
    if opening and row.rehearsal:  # its specs are checked like those of a deploy
        opening = evolve(opening, rehearsal=evolve(row.rehearsal, results=()))
    plain = Restore(opening=opening, **{name: getattr(row, name) for name in _ALLOWED})
    is_data = {part.kind for part in row.parts} == {PartKind.DATA} or row.is_blank
    if row != plain or not is_data:
        raise Denied(f"drills and restores of images need the role admin, which {client} lacks")
    for part in row.parts:
        if not _is_in_copy(view, row, part):
            raise Denied(f"{row.backup:.100} has no such data of {row.source_of(part.name):.100}")
    if not row.sources.keys() <= set(row.names):
        raise Denied("the restore names a source for data that it does not restore")
    odd = [name for name in (*row.names, *row.sources.values()) if not VOLUME_NAME.fullmatch(name)]
    if is_limited and (paths := [*row.folders.values(), *odd]):
        raise Denied(
            f"{client} is limited to stacks, and may not restore the host's path {paths[0]:.100}",
            hint="name a volume instead, or ask an admin of the cluster",
        )


def _is_in_copy(view: View, row: Restore, part: Part) -> bool:
    """Return whether the part matches its backup or file. Agents read other copies by name."""
    if row.origin is None:
        return _saved(view, row, part) is not None
    is_file = row.origin.kind is OriginKind.FILE
    return not is_file or name_parts(row.origin.key)[0] == row.source_of(part.name)


def _saved(view: View, row: Restore, part: Part) -> Part | None:
    backup = None if row.origin else view.backups.get(row.backup)
    wanted = (part.kind, row.source_of(part.name), part.snapshot, part.recovery)
    parts = backup.parts if backup else ()
    return next(
        (
            other
            for other in parts
            if (other.kind, other.name, other.snapshot, other.recovery) == wanted
        ),
        None,
    )


def used_by_restore(view: View, row: Restore) -> Iterator[Named]:
    """Yield all that a restore reads, replaces, starts or stops."""
    saved = list(filter(None, (_saved(view, row, part) for part in row.parts)))
    volumes = {row.source_of(name) for name in row.names} - {
        part.name for part in saved if part.target
    }
    slots = {*row.slots, *row.trials, *(slot for part in saved for slot in part.slots)}
    services = {slot.rpartition(".")[0] for slot in slots} | {dump.service for dump in row.imports}
    services.update(spec.name for spec in (row.rehearsal.specs if row.rehearsal else ()))
    if row.opening is not None:
        yield STACK, row.opening.stack
    else:
        volumes.update(row.names)
        services.update(task.service_name for task in tasks_using(view, row.node_id, row.names))
    for ended in filter(None, map(groups_by_volume(view).get, row.names if row.replaces else ())):
        volumes |= ended.volumes
    yield from ((VOLUME, name) for name in sorted(volumes))
    yield from (("service", name) for name in sorted(services))


def stack_of_trial(view: View, service: str) -> str | None:
    """Return the stack whose keys may enter this trial; None if the service is not a trial."""
    row = view.restores.get(service.rpartition("-trial-")[2])
    if row is None or service not in {trial_name(slot, row.id) for slot in row.trials}:
        return None
    return row.opening.stack if row.opening else ""
