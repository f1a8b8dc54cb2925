"""Tell the log time: the managers' agreed time, but never less than the time of the last entry.

If the log's time is ahead, it goes on at normal speed, or every backoff and rollout would wait for
the clocks to catch up. The leader then sets it back with one command (`control.clock`).
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial
from statistics import median_high, median_low

from attrs import frozen

from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.control.clock import AHEAD_MS, correction
from meshswarm.formats.wording import span
from meshswarm.ids import NodeId
from meshswarm.pacing import wall_clock
from meshswarm.store.topics.cluster import SetClockBack

log = logging.getLogger("meshswarm.clock")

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


# --- the time on which the managers agree, so that one wrong clock moves nothing ------------------
# The agreed time runs on this host's steady clock, and follows the median of the voters' wall
# clocks. Two clocks that disagree have no median, and any time between them stands. A single
# manager has nobody to compare with, and so a step of the clocks is believed only after it has
# lasted for a while, as in NTP (RFC 5905, "stepout").


TOLERANCE_MS = 2_000
"""Clocks that differ by no more than this agree. That includes the delay of a manager's report."""


@frozen(kw_only=True)
class HostClocks:
    """The clocks of a manager's host. The simulator replaces them."""

    wall_ms: Callable[[], int] = wall_clock.now_ms
    steady_ms: Callable[[], int] = wall_clock.steady_ms
    is_kept: Callable[[], bool | None] = wall_clock.is_clock_kept
    written_ms: int = 0
    """The wall clock's time when an earlier process last wrote the journal."""


class AgreedClock:
    """One manager's estimate of the true time. Call `adjust` about once a second.

    Each wall clock is kept as its offset from this host's steady clock. So the last report of a
    manager that has died remains a valid reading.
    """

    def __init__(
        self,
        me: NodeId,
        voters: Callable[[], Collection[NodeId]],
        settings: ClusterSettings,
        host: HostClocks,
        log_ms: Callable[[], int] = lambda: 0,
    ) -> None:
        self.host, self._log_ms = host, log_ms
        self._me, self._voters, self._settings = me, voters, settings
        self._readings: dict[NodeId, int | None] = {}
        """The offset of each manager's clock; None if its release reports no clock."""
        self._offset_ms: int | None = None
        self._witnesses = 0
        """How many clocks showed the agreed time when a majority last did."""
        self._agreed_since_ms: int | None = None
        self._doubted_since_ms: int | None = None
        self.adjust()

    @property
    def is_known(self) -> bool:
        """Whether a majority of the voters has been heard since this process began."""
        return self._offset_ms is not None

    @property
    def is_settled(self) -> bool:
        """Whether a majority of the clocks has shown the agreed time for `clock_settle_ms`.

        A clock without a second witness is not believed while it is behind its own earlier reading.
        """
        since_ms, wait_ms = self._agreed_since_ms, self._settings.clock_settle_ms
        if since_ms is None or self.host.steady_ms() - since_ms < wait_ms:
            return False
        return self.now_ms() >= self.host.written_ms or self.has_second_witness

    @property
    def has_second_witness(self) -> bool:
        """Whether another manager or a time server confirms the agreed time."""
        return self._witnesses > 1 or bool(self.host.is_kept())

    def now_ms(self) -> int:
        """Return the agreed time, or that of this host until it is known. It can go back."""
        if self._offset_ms is None:
            return self.host.wall_ms()
        return self.host.steady_ms() + self._offset_ms

    def hear(self, manager: NodeId, wall_ms: int | None) -> None:
        """Note the time that another manager has just reported."""
        self._readings[manager] = None if wall_ms is None else wall_ms - self.host.steady_ms()
        self.adjust()

    def adjust(self) -> None:
        """Read this host's clock, and follow the voters' clocks if a majority of them is known."""
        steady_ms = self.host.steady_ms()
        own = self._readings[self._me] = self.host.wall_ms() - steady_ms
        voters = self._voters()
        heard = [self._readings[node_id] for node_id in voters if node_id in self._readings]
        offsets = [offset for offset in heard if offset is not None]
        if 2 * len(heard) <= len(voters) or not offsets:
            return
        if not self._witnesses and median_low(offsets) < self._log_ms() - steady_ms - TOLERANCE_MS:
            self._offset_ms = max(offsets)  # a clock that is behind the log does not decide a tie
        self._follow(_nearest(self._offset_ms, own, offsets), steady_ms)
        witnesses = sum(_agree(offset, self._offset_ms or 0) for offset in offsets)
        if 2 * witnesses <= len(offsets):
            self._agreed_since_ms = None
            return
        self._witnesses = witnesses
        if self._agreed_since_ms is None:
            self._agreed_since_ms = steady_ms

    def _follow(self, offset_ms: int, steady_ms: int) -> None:
        """Take this offset, unless it is a recent step away from a time that was agreed."""
        if (
            self._offset_ms is not None
            and self._witnesses
            and not _agree(offset_ms, self._offset_ms)
        ):
            wait_ms, by_ms = self._settings.clock_step_ms, offset_ms - self._offset_ms
            if self._doubted_since_ms is None:
                self._doubted_since_ms = steady_ms
                step = f"{span(abs(by_ms))} {'ahead' if by_ms > 0 else 'back'}"
                log.warning("the clock has jumped %s; it is believed in %s", step, span(wait_ms))
            if steady_ms - self._doubted_since_ms < wait_ms:
                return
        self._offset_ms, self._doubted_since_ms = offset_ms, None


def _nearest(present: int | None, own: int, offsets: Collection[int]) -> int:
    """Return the median offset that is nearest to the present one; at first, the earliest.

    This host's own offset is preferred if it agrees, since no message has delayed it.
    """
    low, high = median_low(offsets), median_high(offsets)
    if _agree(own, low) and _agree(own, high):
        return own
    return low if present is None else min(max(present, low), high)


def _agree(one_ms: int, other_ms: int) -> bool:
    return abs(one_ms - other_ms) <= TOLERANCE_MS
