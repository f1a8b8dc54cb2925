"""Time limits in tasks that are cancelled, on every supported Python."""

import asyncio
from contextlib import suppress

import pytest

from meshswarm.pacing import timeouts
from meshswarm.pacing.timeouts import time_limit, time_limit_at


@pytest.fixture(autouse=True, params=["this Python's choice", "the backport"])
def implementation(request, monkeypatch):
    if request.param == "the backport":
        monkeypatch.setattr(timeouts, "_Timeout", timeouts._BackportedTimeout)


async def outcome(limit):
    """Return the type of the exception that ends an endless wait within the limit."""
    try:
        async with limit:
            await asyncio.Event().wait()
    except (TimeoutError, asyncio.CancelledError) as error:
        return type(error)


@pytest.mark.parametrize("limit", [time_limit, time_limit_at])
async def test_a_limit_expires_in_the_cleanup_of_a_cancelled_task(limit):
    asyncio.current_task().cancel()
    assert await outcome(limit(None)) is asyncio.CancelledError
    assert await outcome(limit(0)) is TimeoutError
    assert asyncio.current_task().uncancel() == 0


async def test_a_limit_expires_after_a_task_group_has_failed():
    async def fail():
        raise ValueError

    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())
    assert await outcome(time_limit(0)) is TimeoutError


async def test_a_cancellation_wins_over_a_limit_that_expires_with_it():
    asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)
    assert await outcome(time_limit(0)) is asyncio.CancelledError
    assert asyncio.current_task().uncancel() == 0
