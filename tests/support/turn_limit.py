"""Let a command's `--timeout` expire after turns of the event loop, however busy the machine is."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from meshswarm.actions.waiting import wait
from meshswarm.pacing.timeouts import time_limit

TURNS = 200
"""A `FakeClient` shows a new view every few turns."""


def expire_by_turns(monkeypatch: pytest.MonkeyPatch, timeout_s: float) -> None:
    """Make each wait with this timeout end after `TURNS` turns. Other limits keep their time."""

    @asynccontextmanager
    async def limit(seconds: float | None) -> AsyncIterator[None]:
        loop, is_open = asyncio.get_running_loop(), True

        def count(left: int) -> None:
            if is_open and left:
                loop.call_soon(count, left - 1)
            elif is_open:
                made.reschedule(loop.time())

        async with time_limit(None) as made:
            count(TURNS)
            try:
                yield
            finally:
                is_open = False

    monkeypatch.setattr(wait, "time_limit", lambda s: (limit if s == timeout_s else time_limit)(s))
