"""Provide a clock that stops while this process cannot run.

A manager whose event loop was stuck, or that was stopped for a while, finds all heartbeats of that
time unread in its sockets. By a normal clock, every node would have been silent, and the manager
would give them all up. (This is the idea of "local health" in Lifeguard, HashiCorp 2017.)
"""

import asyncio
from collections.abc import Callable

TICK_S = 0.1

LATE_S = 0.25
"""How late a tick may come. Time beyond that does not count, because the process was not awake."""


class AwakeClock:
    """A clock in seconds that never goes back. Call `ticked` every `TICK_S`."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._ticked_at = clock()
        self._asleep_s = 0.0

    def now(self) -> float:
        """Return the seconds of a monotonic clock, without the time when this process was not
        awake."""
        return min(self._clock(), self._ticked_at + TICK_S + LATE_S) - self._asleep_s

    def ticked(self) -> None:
        """Note that the process is awake."""
        now = self._clock()
        self._asleep_s += max(0.0, now - self._ticked_at - TICK_S - LATE_S)
        self._ticked_at = now

    async def run(self) -> None:
        """Tick until cancelled."""
        while True:
            self.ticked()
            await asyncio.sleep(TICK_S)
