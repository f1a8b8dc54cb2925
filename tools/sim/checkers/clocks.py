"""Check that one wrong clock never moves the log's time, and that the time becomes right again."""

from collections.abc import Callable, Collection, Sequence

from meshswarm.cluster.log_clock import TOLERANCE_MS, HostClocks
from meshswarm.control.clock import AHEAD_MS
from meshswarm.forecast.clock import Violation
from meshswarm.forecast.hosts import Host
from meshswarm.ids import NodeId
from meshswarm.store.view import View


class ClockChecker:
    """Sees every reading of a manager's wall clock."""

    def __init__(self) -> None:
        self._peaks_ms: dict[NodeId, int] = {}
        """The most by which each wall clock has been ahead of the simulation's clock."""
        self._log_offset_ms = 0
        self._may_one_decide = False
        """Whether there was only one voter, or a clock behind the log that could not count."""
        self._now_ms: Callable[[], int] = lambda: 0

    def clocks_of(self, host: Host) -> HostClocks:
        """Return the clocks for a manager on this host. No time server keeps them in step."""

        def wall_ms() -> int:
            offset_ms = host.wall_ms() - host.clock.now_ms
            self._peaks_ms[host.id] = max(offset_ms, self._peaks_ms.get(host.id, offset_ms))
            self._may_one_decide |= offset_ms < self._log_offset_ms - TOLERANCE_MS
            return host.wall_ms()

        self._now_ms = lambda: host.clock.now_ms
        return HostClocks(wall_ms=wall_ms, steady_ms=self._now_ms, is_kept=lambda: False)

    def applied(self, view: View, voters: Collection[NodeId]) -> None:
        """Check that two clocks have been as far ahead as the log is, unless one had to decide."""
        self._may_one_decide |= len(voters) == 1
        self._log_offset_ms = view.clock_ms - self._now_ms()
        peaks_ms = sorted(self._peaks_ms.values(), reverse=True)
        if self._may_one_decide or len(peaks_ms) < 2:
            return
        if (ahead_ms := self._log_offset_ms - peaks_ms[1]) > TOLERANCE_MS:
            raise Violation(f"one clock has moved the log's time ahead by {ahead_ms} ms")


def time_faults(log_ms: int, clocks_ms: Sequence[int], voters: int) -> list[str]:
    """Return a sentence if most voters' clocks agree on another time than the leader's log time."""
    for one_ms in clocks_ms:
        agreeing = sum(one_ms <= other <= one_ms + TOLERANCE_MS // 2 for other in clocks_ms)
        is_wrong = abs(log_ms - one_ms) > AHEAD_MS + TOLERANCE_MS
        if agreeing > max(1, voters / 2) and is_wrong:
            return [f"the log's time is {log_ms - one_ms} ms ahead of most clocks"]
    return []
