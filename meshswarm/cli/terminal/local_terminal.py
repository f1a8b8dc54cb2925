"""Use this side's terminal and standard input for commands that run elsewhere."""

import asyncio
import contextlib
import os
import signal
import stat
import sys
import termios
import tty
from collections.abc import AsyncIterator, Callable, Iterator

from meshswarm.model.pipe import PIECE_BYTES, WindowSize


def window_size(descriptor: int = 0) -> WindowSize:
    """Return the size of the terminal, or 24 by 80 if it does not report one."""
    try:
        size = os.get_terminal_size(descriptor)
    except OSError:
        return WindowSize()
    return WindowSize(rows=max(1, size.lines), columns=max(1, size.columns))


@contextlib.contextmanager
def raw(descriptor: int = 0) -> Iterator[None]:
    """Pass every key on unchanged, also Ctrl-C, until the block ends."""
    before = termios.tcgetattr(descriptor)
    try:
        tty.setraw(descriptor)
        yield
    finally:
        termios.tcsetattr(descriptor, termios.TCSAFLUSH, before)


@contextlib.contextmanager
def key_pressed(key: bytes, descriptor: int = 0) -> Iterator[asyncio.Event]:
    """Yield an event that is set when this key is pressed or the terminal closes.

    Ctrl-C still interrupts. If standard input is not a terminal, the event is never set.
    """
    pressed = asyncio.Event()
    if not os.isatty(descriptor):
        yield pressed
        return
    loop = asyncio.get_running_loop()
    before = termios.tcgetattr(descriptor)

    def look() -> None:
        typed = os.read(descriptor, PIECE_BYTES)
        if not typed or key in typed:
            loop.remove_reader(descriptor)
            pressed.set()

    try:
        tty.setcbreak(descriptor)
        loop.add_reader(descriptor, look)
        yield pressed
    finally:
        loop.remove_reader(descriptor)
        termios.tcsetattr(descriptor, termios.TCSAFLUSH, before)


@contextlib.contextmanager
def on_resize(changed: Callable[[], None]) -> Iterator[None]:
    """Call `changed` in the event loop whenever the size of the terminal changes."""
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGWINCH, changed)
    try:
        yield
    finally:
        loop.remove_signal_handler(signal.SIGWINCH)


async def typed(descriptor: int = 0) -> AsyncIterator[bytes]:
    """Yield the data from standard input until its end.

    A plain file is read only as fast as the caller takes its data.
    """
    loop = asyncio.get_running_loop()
    # Files and /dev/null are always ready. epoll refuses them, and kqueue never reports their end.
    mode = os.fstat(descriptor).st_mode
    can_block = stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode) or os.isatty(descriptor)
    while True:
        if can_block:
            ready = asyncio.Event()
            loop.add_reader(descriptor, ready.set)
            try:
                await ready.wait()
            finally:
                loop.remove_reader(descriptor)
        data = os.read(descriptor, PIECE_BYTES)
        if not data:
            return
        yield data


def write(stream: str, data: bytes) -> None:
    """Write output unchanged."""
    out = sys.stderr.buffer if stream == "stderr" else sys.stdout.buffer
    out.write(data)
    out.flush()
