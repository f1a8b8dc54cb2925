"""Define a line of a task's output, as the runtimes return it."""

from typing import Literal

from attrs import field, frozen

Stream = Literal["stdout", "stderr"]
STREAMS: tuple[Stream, ...] = ("stdout", "stderr")


@frozen(kw_only=True)
class LogLine:
    """One line that a task wrote, without its line end."""

    stream: Stream
    text: str
    at_ms: int | None
    """When the line was written; None if the runtime does not know."""
    end: int = field(default=0, eq=False)
    """The offset behind the line in its stream's file; 0 if `at_ms` is exact and never changes."""
    is_open: bool = field(default=False, eq=False)
    """Whether the line has no line end yet, so that a running task may still add to it."""
