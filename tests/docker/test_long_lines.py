"""Long lines of a container come whole, whichever lines are asked for."""

import asyncio

import pytest

from tests.agent.ground import T1, ended
from tests.docker.ground import DockerGround, started
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.docker

LONG = "x" * 40_000
SCRIPT = (
    "echo first; head -c 40000 /dev/zero | tr '\\0' x; echo; head -c 40000 /dev/zero | tr '\\0' x;"
    "echo; printf last"
)


@pytest.mark.parametrize("follow", [False, True])
@pytest.mark.parametrize(
    ("tail", "expected"),
    [
        (None, ["first", LONG, LONG, "last"]),
        (3, [LONG, LONG, "last"]),
        (1, ["last"]),
        (0, []),
    ],
)
async def test_long_lines_come_whole(
    ground: DockerGround, tail: int | None, expected: list[str], follow: bool
) -> None:
    async with ground.running() as runtime:
        await started(runtime, ground.spec(SCRIPT))
        await ended(runtime)
        found: list[str] = []

        async def is_there() -> bool:
            """The engine may still be writing the log of a container that has ended."""
            groups = runtime.logs(T1, follow=follow, tail=tail, since_ms=0)
            found[:] = [line.text async for group in groups for line in group]
            if follow and tail:  # a line without an end counts as one still being written
                return found[-len(expected) :] == expected
            return found == expected

        async with asyncio.timeout(PATIENCE_S):
            while not await is_there():  # noqa: ASYNC110 -- the engine tells nobody when a line is in its log
                await asyncio.sleep(0.05)


async def test_a_long_tail_is_not_collected_in_memory(ground: DockerGround) -> None:
    async with ground.running() as runtime, asyncio.timeout(PATIENCE_S):
        await started(runtime, ground.spec("seq 3000"))
        await ended(runtime)
        texts: list[str] = []
        while texts != [str(number) for number in range(1_001, 3_001)]:
            groups = [log async for log in runtime.logs(T1, follow=False, tail=2_000, since_ms=0)]
            texts = [line.text for group in groups for line in group]
        assert max(map(len, groups)) < 1_000
