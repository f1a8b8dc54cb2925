"""Tell the log time: the managers' agreed time, but never less than the time of the last entry.

If the log's time is ahead, it goes on at normal speed, or every backoff and rollout would wait for
the clocks to catch up. The leader then sets it back with one command (`control.clock`).
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from meshswarm.cluster.agreed_clock import AgreedClock, HostClocks
from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.control.clock import AHEAD_MS, correction
from meshswarm.store.topics.clock import SetClockBack

LOOK_AGAIN_MS = 60_000
"""The time between two looks at a log that is ahead. Each look reads all rows."""


class LogClock:
    """The log time on one manager."""

    def __init__(self, driver: Driver, settings: ClusterSettings, host: HostClocks) -> None:
        self._driver, core = driver, driver.core
        self.agreed = AgreedClock(
            core.id,
            lambda: core.status().conf.voters,
            settings,
            host,
            lambda: driver.feed.view.clock_ms,
        )
        self._basis: object = None
        self._offset_ms = 0
        """The offset of the log time from the host's steady clock. It only grows with one basis."""
        self._is_correcting = False
        self._next_look_ms = 0

    @property
    def _has_last_word(self) -> bool:
        """Whether this manager leads, and no entry that it has yet to apply can set the time."""
        core = self._driver.core
        return core.leads and self._driver.feed.view.term == core.term and not self._is_correcting

    @property
    def is_awaited(self) -> bool:
        """Whether this manager leads, but has not heard the clocks of a majority yet."""
        return not self.agreed.is_known and self._driver.core.leads

    def now_ms(self) -> int:
        """Return the log time now. On the leader, only a correction makes it go back."""
        view, steady_ms = self._driver.feed.view, self.agreed.host.steady_ms()
        least_ms = view.clock_ms if self.is_awaited else max(view.clock_ms, self.agreed.now_ms())
        basis = view.term if self._has_last_word else (view.term, view.clock_ms)
        if basis != self._basis or least_ms > steady_ms + self._offset_ms:
            self._basis, self._offset_ms = basis, least_ms - steady_ms
        return steady_ms + self._offset_ms

    def stamp_ms(self) -> int:
        """Return the time for a new entry. It never undoes a correction that is before it."""
        return self.now_ms() if self._has_last_word else self.agreed.now_ms()

    async def due_correction(self) -> SetClockBack | None:
        """Return the command with which this leader should set the log's time back now, if any."""
        agreed, steady_ms = self.agreed, self.agreed.host.steady_ms()
        log_ms, agreed_ms = self.now_ms(), agreed.now_ms()
        if (
            log_ms - agreed_ms <= AHEAD_MS
            or not agreed.is_settled
            or steady_ms < self._next_look_ms
        ):
            return None
        self._next_look_ms = steady_ms + LOOK_AGAIN_MS
        decide = partial(correction, has_second_witness=agreed.has_second_witness)
        return await asyncio.to_thread(decide, self._driver.feed.view, log_ms, agreed_ms)

    @contextmanager
    def correcting(self) -> Iterator[None]:
        """Stamp entries with the agreed time while the block appends and applies a correction."""
        self._is_correcting = True
        try:
            yield
        finally:
            self._is_correcting, self._basis = False, None
