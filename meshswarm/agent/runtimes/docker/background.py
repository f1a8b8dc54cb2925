"""Do a runtime's work in the background, such as removing what containers leave behind."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from typing import Any

from meshswarm.agent.runtimes.interface import Executed, RuntimeFailure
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


class Background:
    """Runs coroutines that nobody waits for, while `run` is running."""

    def __init__(self) -> None:
        self._group: asyncio.TaskGroup | None = None
        self._waiting: dict[str, Callable[[], Coroutine[Any, Any, None]]] = {}

    async def run(self) -> None:
        """Run the coroutines that are started, until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                while self._waiting:
                    self.begin(*self._waiting.popitem())
                await asyncio.Event().wait()
        finally:
            self._group = None

    def begin[**P](
        self,
        name: str,
        work: Callable[P, Coroutine[Any, Any, None]],
        *arguments: P.args,
        **options: P.kwargs,
    ) -> None:
        """Start the work as soon as `run` is running."""
        if self._group is None:
            self._waiting[name] = partial(work, *arguments, **options)
        else:
            self._group.create_task(work(*arguments, **options), name=name)


async def outcome_of(execution: Awaitable[Executed]) -> Executed:
    """Return the result of a command. If it cannot be run, it has failed, with the reason as its
    output."""
    try:
        return await execution
    except RuntimeFailure as failure:
        return Executed(code=1, output=failure.message)
