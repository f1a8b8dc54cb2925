"""Decide whether to set the log's time back to the time on which the managers' clocks agree."""

from itertools import pairwise

from meshswarm.store.log_times import event_times
from meshswarm.store.topics.cluster import SetClockBack
from meshswarm.store.view import View

AHEAD_MS = 5_000
"""How far the log's time may stay ahead. Clocks that agree can cause a part of that."""


def correction(
    view: View, log_ms: int, agreed_ms: int, *, has_second_witness: bool
) -> SetClockBack | None:
    """Return the command that corrects the log's time; None if it is right, or nobody can be sure.

    A jump of the log's time has left a gap of at least its size between two events. The times after
    the last such gap are wrong, and moving them keeps all events in order. Without a gap, the log
    was wrong from its beginning, or the clock is wrong now. One clock alone cannot decide that.
    """
    ahead_ms = log_ms - agreed_ms
    if ahead_ms <= AHEAD_MS:
        return None
    times = sorted({*(time for time in event_times(view) if time < log_ms), log_ms})
    jumps = [after for before, after in pairwise(times) if after - before >= ahead_ms]
    if not jumps and not has_second_witness:
        return None
    return SetClockBack(from_ms=log_ms, to_ms=agreed_ms, since_ms=max(jumps, default=times[0]))
