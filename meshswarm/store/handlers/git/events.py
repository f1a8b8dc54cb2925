"""Keep the last events of each git source and stack in its row.

A refused commit makes no revision, and mended drift leaves no trace, so nothing else recalls them.
"""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.model.git import GitEvent, GitSource, GitStack, SyncOutcome
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

KEPT_EVENTS = 30

MAX_DETAIL = 500

MAX_PARTS = 5
"""The largest number of `drifted` events that one log entry adds to a stack."""


def record_events(transaction: Transaction, before: View) -> None:
    """Add events to the rows that the log entry has changed. `before` is the earlier state."""
    view = transaction.view

    def record(table: Table, row: GitSource | GitStack, events: Iterator[GitEvent]) -> None:
        new = [
            evolve(event, index=view.index, at_ms=view.clock_ms, detail=event.detail[:MAX_DETAIL])
            for event in events
        ]
        if new:
            kept = (*row.events, *new)[-KEPT_EVENTS:]
            transaction.put_row(table, row.name, evolve(row, events=kept))

    for table, name in dict.fromkeys(transaction.touched):
        if table is Table.GIT_SOURCES and (source := view.git_sources.get(name)):
            record(table, source, _of_source(before.git_sources.get(name), source, transaction.by))
        elif table is Table.GIT_STACKS and (stack := view.git_stacks.get(name)):
            record(table, stack, _of_stack(before.git_stacks.get(name, stack), stack))


def _of_source(old: GitSource | None, new: GitSource, by: str) -> Iterator[GitEvent]:
    if old is None:
        yield GitEvent(event="added", by=by, detail=new.spec.url)
        return
    if old.spec != new.spec:
        yield GitEvent(event="changed", by=by)
    if old.is_paused != new.is_paused:
        yield GitEvent(event="paused" if new.is_paused else "resumed", by=by)
    if old.trouble != new.trouble:
        yield GitEvent(event="unreadable" if new.trouble else "readable", detail=new.trouble)


def _of_stack(old: GitStack, new: GitStack) -> Iterator[GitEvent]:
    changed = [
        (part, drift) for part, drift in sorted(new.drift.items()) if old.drift.get(part) != drift
    ]
    for part, drift in changed[:MAX_PARTS]:
        yield GitEvent(event="drifted", by=drift.by, part=part, detail=drift.what)
    if new.held_by and new.held_by != old.held_by:
        yield GitEvent(event="held", by=new.held_by)
    if new.mending and old.attempt != new.attempt:
        yield GitEvent(event="mending", by=new.mending, commit=new.commit)
    elif (old.attempt, old.outcome, old.reason) != (new.attempt, new.outcome, new.reason):
        is_mended = new.mending and new.outcome is SyncOutcome.SUCCEEDED
        event = "mended" if is_mended else new.outcome.value
        yield GitEvent(event=event, commit=new.commit, detail=new.reason)
    elif old.drift and not new.drift:
        yield GitEvent(event="drift_ended")
