"""Keep control characters out of all that commands print.

Containers, nodes and other users write parts of it. While a command runs, `print` goes through a
filter. Code that draws, or that passes on a task's own output, asks for the `unfiltered` stream.
"""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import TextIO, cast

from meshswarm.formats.wording import plain_text


class _PlainStream:
    """A text stream that drops control characters. Its `buffer` is not filtered."""

    def __init__(self, stream: TextIO) -> None:
        self.unfiltered = stream

    def write(self, text: str) -> int:
        self.unfiltered.write(plain_text(text))
        return len(text)

    def __getattr__(self, name: str) -> object:
        return getattr(self.unfiltered, name)


def open_closed_streams() -> None:
    """Put /dev/null in the place of each standard stream that the caller has closed.

    Otherwise the next file or socket would get that descriptor, and be read or written as a stream.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            descriptor = os.open(os.devnull, os.O_RDWR)  # the lowest free one
            os.set_inheritable(descriptor, True)
            setattr(sys, name, os.fdopen(descriptor, mode, encoding="utf-8", closefd=False))


@contextmanager
def plain_streams() -> Iterator[None]:
    """Filter stdout and stderr until the block ends."""
    out, errors = (cast(TextIO, _PlainStream(stream)) for stream in (sys.stdout, sys.stderr))
    with redirect_stdout(out), redirect_stderr(errors):
        yield


def unfiltered(stream: TextIO) -> TextIO:
    """Return the stream behind the filter."""
    return stream.unfiltered if isinstance(stream, _PlainStream) else stream
