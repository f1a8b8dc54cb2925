"""Remove what containers leave behind: regularly, and soon after a container was removed."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.pacing.waiting import wait_at_most

log = logging.getLogger(__name__)

SWEEP_S = 30.0
"""How often to look for leftovers, besides after each removal of a container."""


class Sweeper:
    """Calls the functions in `sweeps` regularly.

    Each removes one kind of leftovers, which its key names.
    """

    def __init__(self, sweeps: Mapping[str, Callable[[], Awaitable[None]]]) -> None:
        self._sweeps = sweeps
        self._nudge = asyncio.Event()
        self._failures: dict[str, str] = {}
        """The message of each sweep that failed in the last round."""

    async def run(self) -> None:
        """Sweep until cancelled."""
        while True:
            await wait_at_most(SWEEP_S, self._nudge.wait())
            self._nudge.clear()
            await self.sweep()

    async def sweep(self) -> None:
        """Make one round. A failure is logged once, however many sweeps and rounds it hits."""
        failures: dict[str, str] = {}
        for what, sweep in self._sweeps.items():
            try:
                await sweep()
            except RuntimeFailure as failure:  # tried again in the next round
                if failure.message not in (*failures.values(), *self._failures.values()):
                    log.warning("cannot clear %s away: %s", what, failure.message)
                failures[what] = failure.message
        self._failures = failures

    def look_soon(self) -> None:
        """Sweep soon, since a removed container may have left something behind."""
        self._nudge.set()
