"""Set the log's time back, after a wrong clock has moved it ahead."""

from attrs import evolve

from meshswarm.errors import Invalid
from meshswarm.formats.wording import span
from meshswarm.model.credential import Credential
from meshswarm.model.job import Job
from meshswarm.model.member import JoinToken
from meshswarm.model.node import CLOCK_SET
from meshswarm.store.handlers.nodes import record_event
from meshswarm.store.log_times import Kind, rows_in, with_times
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.clock import SetClockBack
from meshswarm.store.topics.nodes import RecordNodeEvent
from meshswarm.store.transaction import Transaction

EARLY_MS = 60_000
"""A scheduled run that began earlier than this before its true time is repeated at that time."""


def set_clock_back(transaction: Transaction, command: SetClockBack) -> Effects:
    """Move the log's time and the times in all rows, and record that as an event of the leader."""
    view, by_ms = transaction.view, command.from_ms - command.to_ms
    if not 0 < command.to_ms < command.from_ms:
        raise Invalid("this command can only set the cluster's time back")
    now_ms = max(command.to_ms, view.clock_ms - by_ms)

    def moved(at_ms: int, kind: Kind) -> int:
        is_ahead = at_ms >= command.since_ms and (kind is Kind.EVENT or at_ms > now_ms)
        return at_ms - by_ms if is_ahead else at_ms

    for key, row in list(rows_in(view)):
        if isinstance(row, Credential | JoinToken) and row.since_ms < command.since_ms:
            continue  # it expires on the date that its holder was given
        new = with_times(row, moved)
        if isinstance(row, Job):
            new = _planned_anew(row, new, now_ms)
        if new is not row:
            transaction.amend(key, new)
    transaction.set_clock(now_ms)
    what = f"set back by {span(by_ms)}"
    if (leader := view.node_ids.get(transaction.by)) is not None:
        message = f"the cluster's time was ahead of the managers' clocks, and is {what}"
        record_event(transaction, RecordNodeEvent(node_id=leader, event=CLOCK_SET, message=message))
    return (("clock", what),)


def _planned_anew(job: Job, moved: Job, now_ms: int) -> Job:
    """Return the moved job with its schedule continuing now. Scheduled times are dates of the
    calendar, and so are not moved."""
    return evolve(
        moved,
        edition=job.edition + 1,
        fired_until_ms=job.fired_until_ms if job.fired_until_ms <= now_ms + EARLY_MS else now_ms,
        next_fire_ms=None,
        queued_ms=job.queued_ms and min(job.queued_ms, now_ms),
    )
