"""Iterators hold few values, and end their work when the reader leaves."""

import asyncio

import pytest

from meshswarm.errors import Unavailable
from meshswarm.sdk.cluster import open_streams


@pytest.mark.parametrize(("only_newest", "expected"), [(False, [0, 1, 2]), (True, [2])])
async def test_an_error_follows_the_values(only_newest, expected):
    async def work(put):
        for number in range(3):
            await put(number)
        raise Unavailable("gone")

    async with open_streams() as streams:
        values = streams.of(work, only_newest=only_newest)
        assert expected == [await anext(values) for _ in expected]
        with pytest.raises(Unavailable):
            await anext(values)


async def test_the_work_waits_for_the_reader_and_ends_when_it_leaves():
    made, ended = [], asyncio.Event()

    async def work(put):
        try:
            for number in range(1_000):
                made.append(number)
                await put(number)
        finally:
            await put(-1)  # as the reader of logs delivers its last lines
            ended.set()

    async with open_streams() as streams:
        async for _ in streams.of(work):
            break
        await ended.wait()
    assert len(made) <= 2
