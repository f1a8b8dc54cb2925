"""A power cut leaves zero bytes in a container's log. The lines around them stay readable."""

from pathlib import Path
from types import SimpleNamespace

import docker
import pytest

from meshswarm.agent.last_line import last_line
from meshswarm.agent.serving.requests import serve_logs
from tests.agent.ground import T1, ended
from tests.docker.ground import started

pytestmark = pytest.mark.docker


async def served(runtime, **body):
    """Return the lines that a client gets, and the gaps of which it is told."""
    answers = []
    serve_logs(SimpleNamespace(on_stream=lambda _, x, roles: answers.append(x)), lambda _: runtime)
    chunks = [chunk.body async for chunk in answers[0](SimpleNamespace(body={"task": T1, **body}))]
    lines = [int(line) for chunk in chunks for line in chunk["lines"]]
    return lines, [chunk["gap"] for chunk in chunks if "gap" in chunk]


def damage(container):
    """Put zero bytes in place of the lines 3 and 9, and of the end of line 6."""
    with docker.APIClient(version="auto", **docker.utils.kwargs_from_env()) as api:
        file = Path(api.inspect_container(container)["LogPath"])
    records, zeros = file.read_bytes().splitlines(keepends=True), bytes(4_096)
    records[2], records[5], records[8] = zeros, records[5][:20] + zeros, zeros
    file.write_bytes(b"".join(records))


async def test_zero_bytes_are_skipped_and_told_once(ground):
    async with ground.running() as runtime:
        await started(runtime, ground.spec("seq 9"))
        await ended(runtime)
        damage(runtime.board.look(T1).runtime_id)
        for asked, expected in (
            ({}, [1, 2, 4, 5, 7, 8]),
            ({"follow": True}, [1, 2, 4, 5, 7, 8]),
            ({"tail": 3}, [5, 7, 8]),
            ({"tail": 2_000}, [1, 2, 4, 5, 7, 8]),
        ):
            lines, gaps = await served(runtime, **asked)
            assert (expected, [True]) == (lines, ["zero bytes" in gap for gap in gaps]), asked


async def test_the_last_line_of_a_damaged_log_is_its_last_readable_one(ground):
    async with ground.running() as runtime:
        await started(runtime, ground.spec("seq 9"))
        await ended(runtime)
        damage(runtime.board.look(T1).runtime_id)
        assert "8" == await last_line(runtime, T1)
