"""Write a file as a whole: readers see the old file or the new one, also after a crash."""

import asyncio
import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

import typer

from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.formats.durable_file import sync_folder

STDOUT = Path("-")

_ENDING = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


def check_target(path: Path, *, force: bool) -> None:
    """Refuse a target that must not be written, before any work is done.

    :raises typer.BadParameter: for binary data on a terminal.
    :raises Conflict: if the file exists, unless `force` is set, or if it is a folder.
    """
    if path == STDOUT:
        if sys.stdout.isatty():
            raise typer.BadParameter(
                "a backup is not for terminals: name a file, or redirect the output",
                param_hint="FILE",
            )
        return
    if path.is_dir():
        raise Conflict("this is a folder: name a file in it", where=str(path))
    if path.is_file() and not force:
        raise Conflict("the file exists already", where=str(path), hint="--force replaces it")


@contextmanager
def written(path: Path) -> Iterator[BinaryIO]:
    """Yield a new file that becomes `path` at the end of the block, durably, readable only by this
    user. After an error, SIGTERM or SIGHUP nothing of it is left.

    Data for `-` goes to standard output, and data for a pipe or device straight there.

    :raises MeshswarmError: if the disk or the pipe refuses the data.
    """
    try:
        if path == STDOUT:
            yield sys.stdout.buffer
            sys.stdout.buffer.flush()
        elif path.exists() and not path.is_file():
            with path.open("wb") as file:
                yield file
        else:
            with _temporary(path) as file:
                yield file
    except BrokenPipeError:
        raise
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(path)) from error


@contextmanager
def cleaning_up_at_signals() -> Iterator[None]:
    """Let SIGTERM and SIGHUP cancel the running task, and end the process after the block.

    So the block cleans up as it does after Ctrl-C. A second signal ends the process at once.
    """
    loop, task, fatal = asyncio.get_running_loop(), asyncio.current_task(), _fatal_signals()
    caught: list[signal.Signals] = []
    assert task is not None, "called from a coroutine"

    def restore_handlers() -> None:
        for number in fatal:
            loop.remove_signal_handler(number)

    def cancel(number: signal.Signals) -> None:
        caught.append(number)
        restore_handlers()
        task.cancel()

    for number in fatal:
        loop.add_signal_handler(number, cancel, number)
    try:
        yield
    finally:
        restore_handlers()
        if caught:
            signal.raise_signal(caught[0])


def _fatal_signals() -> list[signal.Signals]:
    """Return the signals that would end the process now, if this thread can handle them."""
    is_main = threading.current_thread() is threading.main_thread()
    return [number for number in _ENDING if is_main and signal.getsignal(number) is signal.SIG_DFL]


@contextmanager
def _temporary(path: Path) -> Iterator[BinaryIO]:
    temporary = path.with_name(f".{path.name}.{os.getpid()}.part")
    with _removed_at_the_end(temporary):
        descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        with open(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        temporary.rename(path)
    sync_folder(path.parent)


@contextmanager
def _removed_at_the_end(part: Path) -> Iterator[None]:
    """Remove the file when the block ends, or before a signal ends the process.

    Signals that are ignored, as under `nohup`, or that have a handler stay as they are.
    """

    def end(number: int, _: object) -> None:
        try:
            part.unlink(missing_ok=True)
        finally:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    fatal = _fatal_signals()
    for number in fatal:
        signal.signal(number, end)
    try:
        yield
    finally:
        with suppress(FileNotFoundError, NotADirectoryError):
            part.unlink()
        for number in fatal:
            signal.signal(number, signal.SIG_DFL)
