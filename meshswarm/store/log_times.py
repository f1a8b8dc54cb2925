"""Find the log times in the rows of the state, and move them when the log's time is set back.

An attribute whose name ends in `_ms` holds a log time, unless it is a duration or is listed in
`OTHER_CLOCKS`. `tests/store/test_log_times.py` has the kind of each such attribute.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from enum import Enum, auto
from functools import cache
from typing import Any

import attrs

from meshswarm.store.view import Key, Table, View, revision_key

FIRST_INSTANT_MS = 10**12
"""September 2001. Smaller numbers are durations, or mean "never"."""

OTHER_CLOCKS = re.compile(r"(Archive|Commit|Goal|Issued|KeptLine|Origin|Recovery)\.|.*\.copied_ms")
"""The times of databases, git, certificate authorities and hosts, as CLASS.ATTRIBUTE."""

_NOT_EVENTS = re.compile(
    r"(Observation|TaskStatus)\."
    r"|.*[._](not_before|next_\w+|until|by|(expires|found|retry|trusted)_at|queued|scheduled)_ms"
)


class Kind(Enum):
    """What a log time means."""

    EVENT = auto()
    """The log's time at which something happened."""
    OTHER = auto()
    """A deadline, or an event that some writers date by the clock of their host."""


@cache
def kind_of(holder: type, attribute: str) -> Kind | None:
    """Return the kind of log time that this attribute can hold; None if it holds none."""
    name = f"{holder.__name__}.{attribute}"
    if not attribute.endswith("_ms") or OTHER_CLOCKS.match(name):
        return None
    return Kind.OTHER if _NOT_EVENTS.match(name) else Kind.EVENT


def rows_in(view: View) -> Iterator[tuple[Key, Any]]:
    """Yield all rows with their keys."""
    for table in Table:
        for key, row in getattr(view, table.value).items():
            if table is Table.REVISIONS:
                yield from (
                    ((table, revision_key(key, revision.number)), revision)
                    for revision in row.values()
                )
            else:
                yield (table, key), row


def event_times(view: View) -> set[int]:
    """Return the log times of all events of which the state knows."""
    found = set[int]()

    def note(at_ms: int, kind: Kind) -> int:
        if kind is Kind.EVENT:
            found.add(at_ms)
        return at_ms

    for _, row in rows_in(view):
        with_times(row, note)
    return found


def with_times[T](value: T, change: Callable[[int, Kind], int]) -> T:
    """Return the value with each log time changed, at every depth; the same object if none is."""
    result: T = _changed(value, change, None)
    return result


def _changed(value: Any, change: Callable[[int, Kind], int], kind: Kind | None) -> Any:
    if isinstance(value, int):
        return change(value, kind) if kind and value >= FIRST_INSTANT_MS else value
    if isinstance(value, tuple):
        new: Any = tuple(_changed(item, change, kind) for item in value)
    elif isinstance(value, Mapping):
        new = {key: _changed(item, change, kind) for key, item in value.items()}
    elif attrs.has(holder := type(value)):
        changes = {}
        for field in attrs.fields(holder):
            old = getattr(value, field.name)
            if (new := _changed(old, change, kind_of(holder, field.name))) is not old:
                changes[field.alias] = new
        return attrs.evolve(value, **changes) if changes else value
    else:
        return value
    return value if new == value else new
