"""Pause a loop until something wakes it up, or until its next round is due."""

import asyncio
from collections.abc import Awaitable
from contextlib import suppress


async def wait_at_most(timeout_s: float | None, work: Awaitable[object]) -> None:
    """Wait for the work, and cancel it without an error after `timeout_s`. None sets no limit."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await work
