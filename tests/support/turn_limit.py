"""Let a command's `--timeout` expire after turns of the event loop, however busy the machine is."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from meshswarm.actions.waiting import wait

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

        async with asyncio.timeout(None) as made:
            count(TURNS)
            try:
                yield
            finally:
                is_open = False

    def timeout(seconds: float | None) -> object:
        return (limit if seconds == timeout_s else asyncio.timeout)(seconds)

    monkeypatch.setattr(wait, "asyncio", SimpleNamespace(**vars(asyncio) | {"timeout": timeout}))
