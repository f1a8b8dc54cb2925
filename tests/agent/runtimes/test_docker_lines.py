"""Lines of a container from the engine's frames: whole, once each, with the time they began."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from urllib3.exceptions import ProtocolError

from meshswarm.agent.runtimes.docker.containers.output import Output
from meshswarm.agent.runtimes.docker.engine.streams import Latest, frames_of
from meshswarm.agent.runtimes.interface import MAX_LINE, RuntimeFailure
from meshswarm.agent.runtimes.log_line import LogLine

AT_MS = 1_767_225_600_000
PIECE = 16 * 1024
"""Bytes after which the engine begins another frame of the same line."""


def frame(ms: int, text: str) -> tuple[int, bytes]:
    """A frame of stdout, written so many milliseconds after 2026 began."""
    return 1, f"2026-01-01T00:00:00.{ms:03}000000Z {text}".encode()


def frames(ms: int, line: str) -> list[tuple[int, bytes]]:
    """The frames of one line, all with the same time."""
    text = f"{line}\n"
    return [frame(ms, text[at : at + PIECE]) for at in range(0, len(text), PIECE)]


def read(latest: Latest, *reported: tuple[int, bytes]) -> list[tuple[int | None, str]]:
    lines: list[LogLine] = [line for each in reported for line in latest.lines(*each)]
    return [(line.at_ms, line.text) for line in lines]


@pytest.mark.parametrize("length", [0, 5, PIECE - 1, PIECE, PIECE + 1, 40_000, MAX_LINE])
def test_a_line_is_whole_however_many_frames_it_has(length: int) -> None:
    line = "x" * length
    reported = [*frames(1, line), *frames(2, "next")]
    assert [(AT_MS + 1, line), (AT_MS + 2, "next")] == read(Latest(0), *reported)


def test_a_line_above_the_limit_is_cut_and_nothing_is_lost() -> None:
    line = "é" * MAX_LINE
    found = read(Latest(0), *frames(1, line))
    assert line == "".join(text for _, text in found)
    assert all(len(text.encode()) <= MAX_LINE + 1 for _, text in found)


def test_what_was_read_is_passed_over_wherever_reading_stopped() -> None:
    """A follower misses what is written just before the end, and reads from its last time again."""
    reported = [*frames(1, "one"), *frames(2, "y" * 40_000), *frames(3, "last")]
    for seen in range(len(reported) + 1):
        latest = Latest(0)
        found = read(latest, *reported[:seen])
        latest.begin_again()
        again = [each for each in reported if latest.at_ms == 0 or each[1][:24] >= _stamp(latest)]
        found += read(latest, *again)
        assert ["one", "y" * 40_000, "last"] == [text for _, text in found], seen


def _stamp(latest: Latest) -> bytes:
    return f"2026-01-01T00:00:00.{latest.at_ms - AT_MS:03}".encode()


def test_streams_do_not_mix() -> None:
    latest = Latest(0)
    assert [] == read(latest, frame(1, "out "))
    assert [(AT_MS + 1, "err")] == read(latest, (2, frame(1, "err\n")[1]))
    assert [(AT_MS + 1, "out put")] == read(latest, frame(1, "put\n"))


def test_a_line_without_an_end_comes_last() -> None:
    latest = Latest(0)
    assert [] == read(latest, frame(1, "no line feed"))
    assert ["no line feed"] == [line.text for line in latest.unfinished()]
    assert [] == list(latest.unfinished())


def test_no_line_is_lost_or_repeated_after_the_clock_was_set_back() -> None:
    times = (500, 100, 400, 600)
    reported = [frame(ms, f"{ms}\n") for ms in times]
    for seen in range(len(reported) + 1):
        latest = Latest(0)
        found = read(latest, *reported[:seen])
        latest.begin_again()
        if seen != 1:  # the engine itself decides what `since` means for later, older lines
            found += read(latest, *reported)
            assert [f"{ms}" for ms in times] == [text for _, text in found], seen


@pytest.mark.parametrize("ending", [b"Error grabbing logs: invalid character", ProtocolError()])
async def test_a_log_that_breaks_off_is_not_taken_for_whole(ending) -> None:
    def sent(number, content):
        return [bytes([number, 0, 0, 0]) + len(content).to_bytes(4, "big"), content]

    rest = [*sent(3, ending), b""] if isinstance(ending, bytes) else [ending]
    response = Mock(**{"raw.read.side_effect": [*sent(*frame(1, "first\n")), *rest]})
    engine = Mock(**{"logs.return_value": frames_of(response, has_terminal=False, follow=False)})
    engine.inspect.return_value = {}
    output = Output(engine, SimpleNamespace(run=asyncio.to_thread), "c", has_terminal=False)
    groups = output.lines(follow=False, tail=None, since_ms=0)

    assert ["first"] == [line.text for line in await anext(groups)]
    with pytest.raises(RuntimeFailure, match="could not read all of it"):
        await anext(groups)
