"""Containers with a terminal (`tty: true`): their output comes without the engine's frames."""

import pytest

from meshswarm.agent.last_line import last_line
from meshswarm.agent.runtimes.docker.engine.streams import terminal_frames
from meshswarm.agent.runtimes.log_line import LogLine
from tests.agent.ground import SLEEP, T1, ended
from tests.docker.ground import DockerGround, started

pytestmark = pytest.mark.docker

TTY = {"tty": True, "stdin_open": True}
LONG = "x" * 40_000
SCRIPT = (
    "echo first; head -c 40000 /dev/zero | tr '\\0' x; echo; echo oops >&2; printf last; exit 3"
)


@pytest.mark.parametrize("follow", [False, True])
@pytest.mark.parametrize(
    ("tail", "expected"),
    [(None, ["first", LONG, "oops", "last"]), (3, [LONG, "oops", "last"]), (0, [])],
)
async def test_the_log_of_a_terminal_is_read_in_whole_lines(
    ground: DockerGround, tail: int | None, expected: list[str], follow: bool
) -> None:
    async with ground.running() as runtime:
        await started(runtime, ground.spec(SCRIPT, options=TTY))
        await ended(runtime)
        groups = runtime.logs(T1, follow=follow, tail=tail, since_ms=0)
        found = [line async for group in groups for line in group]
        # A line without an end counts as one that is still being written.
        assert expected == [line.text for line in found][-len(expected) or None :]
        assert all(line.at_ms and line.stream == "stdout" for line in found)
        assert "last" == await last_line(runtime, T1)


async def test_a_terminal_is_followed_while_it_writes(ground: DockerGround) -> None:
    async with ground.running() as runtime:
        await started(runtime, ground.spec(f"read word; echo got $word; {SLEEP}", options=TTY))
        done = await runtime.execute(T1, ("sh", "-c", "echo hello > /dev/console; echo well"), 10.0)
        assert (0, "well\n") == (done.code, done.output)
        seen: list[LogLine] = []
        async for group in runtime.logs(T1, follow=True, tail=None, since_ms=0):
            seen += group
            if seen:
                break
        assert "hello" == seen[0].text


def test_frames_end_with_a_line_or_where_the_same_instant_begins_again() -> None:
    stamp = b"2026-01-02T03:04:05.000000001Z "
    other = b"2026-01-02T03:04:05.000000002Z "
    pieces = (
        stamp + b"a" * 9,
        b"a" + stamp[:7],
        stamp[7:] + b"b\r\n",
        other + b"\r\n",
        other + b"c",
    )
    assert [
        (1, stamp + b"a" * 10),
        (1, stamp + b"b\n"),
        (1, other + b"\n"),
        (1, other + b"c"),
    ] == list(terminal_frames(iter(pieces)))
