"""This side's terminal: raw while it is borrowed, its size, and standard input as it comes."""

import asyncio
import errno
import os
import pty
import signal
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshswarm.actions.events import Level, Notice
from meshswarm.cli.terminal import local_terminal as terminal
from meshswarm.cli.terminal.messages import say_notice
from meshswarm.model.pipe import WindowSize


@pytest.fixture
def pair() -> Iterator[tuple[int, int]]:
    """Both ends of a pseudo-terminal."""
    master, slave = pty.openpty()
    yield master, slave
    os.close(master)
    os.close(slave)


def test_keys_go_through_as_they_are_and_then_no_more(pair: tuple[int, int]) -> None:
    _, slave = pair
    before = termios.tcgetattr(slave)
    with terminal.raw(slave):
        flags = termios.tcgetattr(slave)[3]
        assert not flags & (termios.ICANON | termios.ECHO | termios.ISIG)
    assert before == termios.tcgetattr(slave)


def test_the_size_is_the_terminals_or_the_usual_one(pair: tuple[int, int], tmp_path: Path) -> None:
    _, slave = pair
    termios.tcsetwinsize(slave, (40, 120))
    assert WindowSize(rows=40, columns=120) == terminal.window_size(slave)
    termios.tcsetwinsize(slave, (0, 0))
    assert WindowSize(rows=1, columns=1) == terminal.window_size(slave)
    with (tmp_path / "file").open("w") as file:
        assert WindowSize() == terminal.window_size(file.fileno())


def test_a_warning_fits_the_terminal_and_a_step_stays_whole(
    pair: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    master, slave = pair
    termios.tcsetwinsize(slave, (24, 30))
    with open(slave, "w", closefd=False) as stream, monkeypatch.context() as patch:
        patch.setattr("sys.stderr", stream)
        for level in (Level.WARNING, Level.INFO):
            say_notice(Notice(level, "the disk of the node is nearly full"))
    with open(master, closefd=False) as screen:
        assert [screen.readline() for _ in range(3)] == [
            "warning: the disk of the node\n",
            "is nearly full\n",
            "the disk of the node is nearly full\n",
        ]


async def test_a_change_of_size_is_told() -> None:
    reported = []
    with terminal.on_resize(lambda: reported.append("changed")):
        os.kill(os.getpid(), signal.SIGWINCH)
        async for _ in terminal.typed(_empty()):
            raise AssertionError("there is nothing to read")
    assert ["changed"] == reported


def _empty() -> int:
    reader, writer = os.pipe()
    os.close(writer)
    return reader


async def test_input_is_read_from_pipes_and_from_files(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    os.write(writer, b"abc")
    os.close(writer)
    assert [b"abc"] == [piece async for piece in terminal.typed(reader)]
    os.close(reader)
    path = tmp_path / "file"
    path.write_bytes(b"x" * 100_000)
    descriptor = os.open(path, os.O_RDONLY)
    pieces = [piece async for piece in terminal.typed(descriptor)]
    os.close(descriptor)
    assert [65_536, 34_464] == [len(piece) for piece in pieces]


async def test_files_and_dev_null_are_read_without_the_selector(tmp_path, monkeypatch) -> None:
    def as_kqueue(*_: object) -> None:
        raise OSError(errno.EINVAL, "Invalid argument")

    (tmp_path / "input").write_bytes(b"abc")
    monkeypatch.setattr(asyncio.get_running_loop(), "add_reader", as_kqueue)
    for path, expected in ((tmp_path / "input", [b"abc"]), (os.devnull, [])):
        descriptor = os.open(path, os.O_RDONLY)
        assert expected == [piece async for piece in terminal.typed(descriptor)]
        os.close(descriptor)
