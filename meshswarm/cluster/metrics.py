"""Collect recent durations for `cluster status`, and compute their quantiles.

Adding a duration takes about 30 ns. Quantiles are computed on request.
"""

from collections import deque

from attrs import frozen

KEPT = 1_000
"""How many durations of each kind are kept."""

NOTICEABLE_S = 0.01


@frozen(kw_only=True)
class Quantiles:
    """Quantiles in the unit of the durations; None if there are no durations yet."""

    p50: float | None
    p99: float | None


class Recent:
    """The last `KEPT` durations of one kind. One thread adds them, any thread may read."""

    def __init__(self) -> None:
        self._ring: deque[float] = deque(maxlen=KEPT)
        self.add = self._ring.append

    def quantiles(self) -> Quantiles:
        """Return the median and the 99th percentile, rounded to three decimals."""
        ordered = sorted(self._ring)
        if not ordered:
            return Quantiles(p50=None, p99=None)
        last = len(ordered) - 1
        return Quantiles(
            p50=round(ordered[len(ordered) // 2], 3),
            p99=round(ordered[min(last, len(ordered) * 99 // 100)], 3),
        )


class Largest:
    """The largest duration since the start, and the recent ones."""

    def __init__(self) -> None:
        self.recent = Recent()
        self.max = 0.0

    def add(self, duration: float) -> None:
        """Add a duration."""
        self.recent.add(duration)
        if duration > self.max:
            self.max = duration


class Delays:
    """The last `KEPT` delays of one kind, each with its end. One thread adds them at a time."""

    def __init__(self) -> None:
        self._ring: deque[tuple[float, float]] = deque(maxlen=KEPT)

    def add(self, length_s: float, now_s: float) -> None:
        """Add a delay that has just ended, unless it is too short to matter."""
        if length_s >= NOTICEABLE_S:
            self._ring.append((now_s, length_s))

    def since(self, time_s: float) -> list[float]:
        """Return the lengths of the delays that ended after this time."""
        return [length_s for end_s, length_s in list(self._ring) if end_s > time_s]


class DriverMetrics:
    """The counts and times of the driver of Raft since its start."""

    def __init__(self) -> None:
        self.commit_ms = Recent()
        """The time from the append of a proposal until it is applied, both on this manager."""
        self.loop_lag_ms = Largest()
        """How late each tick came."""
        self.leader_changes = 0
        """How often the leader changed to another node."""
        self.reads = 0
        """How many reads this manager had to confirm as leader."""
