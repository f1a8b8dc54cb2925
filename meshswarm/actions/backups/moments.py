"""Say which moment each volume of a stack has after the restore of a database from its WAL."""

from collections.abc import Sequence

from attrs import evolve

from meshswarm.formats.wording import listed, utc_time
from meshswarm.model.backup import Part, Restore
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.archives import why_not_archived
from meshswarm.store.lookups.streams import archives_in
from meshswarm.store.view import View

MOST_NAMED = 8


def moments(view: View, rows: Sequence[Restore], now_ms: int) -> list[str]:
    """Return a clause for each moment, with its volumes; none if no PostgreSQL is restored."""
    parts = [(row, part) for row in rows if not row.paths for part in row.parts]
    obstacles = why_not_archived(view)
    if not any(part.recovery or (part.name in obstacles and not x.origin) for x, part in parts):
        return []
    found: dict[str, list[str]] = {}
    for row, part in parts:
        moment = _moment(view, row, part, now_ms)
        if part.name in obstacles and part.recovery is None:
            moment += f"; it has no archived WAL ({obstacles[part.name]})"
        found.setdefault(moment, []).append(part.name)
    if others := _left_alone(view, rows):
        found["not restored, with all writes up to now"] = others
    return [f"{listed(names, most=MOST_NAMED)}: {moment}" for moment, names in found.items()]


def oldest_ms(view: View, row: Restore) -> int:
    """Return the time of the oldest data that the restore brings back; 0 if it is not known."""
    is_replayed = all(part.recovery for part in row.parts)
    return backups.time_of_copy(view, row if is_replayed else evolve(row, goal=None))


def _moment(view: View, row: Restore, part: Part, now_ms: int) -> str:
    if (recovery := part.recovery) is not None and row.goal is not None:
        if 0 < row.goal.at_ms < now_ms:
            return f"all commits up to {_time(row.goal.at_ms)}"
        ends = [x.until_ms for x in archives_in(view).values() if x.line == recovery.line]
        least = f", at least up to {_time(max(ends))}" if ends else ""
        return f"all archived commits{least}"
    if recovery is not None and recovery.label:
        return f"all commits up to {_time(recovery.at_ms)}"
    if (backup := view.backups.get(row.backup)) is None:
        at_ms = backups.time_of_copy(view, row)
        return f"as in {row.backup}" + (f" of {_time(at_ms)}" if at_ms else "")
    return f"as in the backup that began at {_time(backup.started_at_ms)}"


def _left_alone(view: View, rows: Sequence[Restore]) -> list[str]:
    """Return the other data of the stacks whose services get restored data."""

    def stacks_of(slots: Sequence[str]) -> set[str]:
        specs = (backups.spec_named(view, slot.rpartition(".")[0]) for slot in slots)
        return {spec.stack or spec.name for spec in specs if spec}

    stacks = stacks_of([slot for row in rows for slot in row.slots])
    own = (
        data for data in backups.data_in(view) if data.services and stacks & stacks_of(data.slots)
    )
    return sorted({data.name for data in own} - {name for row in rows for name in row.names})


def _time(at_ms: int) -> str:
    return utc_time(at_ms, with_seconds=True)
