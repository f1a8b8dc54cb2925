"""The work in one turn of the event loop is bounded, however much there is to do."""

import asyncio
from collections import Counter

import pytest

from meshswarm.pacing.waiting import Turns
from tests.support.patience import PATIENCE_S


@pytest.mark.parametrize(("share", "together"), [(0.25, 4), (0.4, 2), (1.0, 1), (7.5, 1)])
async def test_as_many_work_in_a_turn_as_fit_into_it(share: float, together: int) -> None:
    turns, now = Turns(), 0
    worked, order = Counter[int](), list[int]()

    async def work(number: int) -> None:
        await turns.next(share)
        worked[now] += 1
        order.append(number)

    async with asyncio.TaskGroup() as group:
        for number in range(20):
            group.create_task(work(number))
        while len(order) < 20:
            await asyncio.sleep(0)
            now += 1
    assert list(range(20)) == order
    assert together == max(worked.values()), worked
    assert -(-20 // together) == len(worked), "no turn is left out"


async def test_who_gave_up_takes_nobody_s_turn() -> None:
    turns, order = Turns(), list[int]()

    async def work(number: int) -> None:
        await turns.next()
        order.append(number)

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(work(number)) for number in range(5)]
        await asyncio.sleep(0)
        for number in (1, 2, 4):
            tasks[number].cancel()
    assert [0, 3] == order
    async with asyncio.timeout(PATIENCE_S):
        await turns.next()
