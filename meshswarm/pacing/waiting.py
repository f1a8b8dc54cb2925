"""Pause a loop until something wakes it up, or until its next round is due."""

from collections.abc import Awaitable
from contextlib import suppress

from meshswarm.pacing.timeouts import time_limit


async def wait_at_most(timeout_s: float | None, work: Awaitable[object]) -> None:
    """Wait for the work, and cancel it without an error after `timeout_s`. None sets no limit."""
    with suppress(TimeoutError):
        async with time_limit(timeout_s):
            await work
