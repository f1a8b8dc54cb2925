"""Read the engine's streams: events, and the lines that a container wrote, with their times."""

import contextlib
import itertools
import signal
from collections.abc import Generator, Iterable, Iterator
from http.client import HTTPException
from typing import Any

import requests
import urllib3
from attrs import define, evolve
from docker.types import CancellableStream

from meshswarm.agent.runtimes.docker.engine import descriptions
from meshswarm.agent.runtimes.interface import MAX_LINE
from meshswarm.agent.runtimes.log_line import LogLine, Stream

STDOUT = 1
STDERR = 2
"""The number of stderr in the engine's frames; `STDOUT` is that of stdout."""

PIECE_BYTES = 32 * 1024
"""How many bytes of a terminal's line are read at once."""

BROKEN = b"Error grabbing logs: "
"""How the frame begins with which the engine gives up (moby, api/server/httputils)."""

Frame = tuple[int, bytes]
"""The number of a stream, and a timestamp followed by a piece of a line."""


@define
class _Reached:
    """How far one stream has been read."""

    stamp: bytes = b""
    stamp_ms: int = 0
    """The time of the last frame."""
    latest: bytes = b""
    """The latest time of any frame. It differs from `stamp` after the clock was set back."""
    frames: int = 0
    """How many frames with this time have been read."""
    to_skip: int = 0
    """How many of these frames to skip. After reopening, the engine sends them again."""
    rest: bytes = b""
    """A line whose end has not come yet."""
    at_ms: int = 0
    """When that line was written."""


class Latest:
    """How far a container's output has been read. `at_ms` is where reading starts.

    The engine cuts lines above 16 KiB into frames with the same time (moby,
    daemon/logger/copier.go). Only the last frame of a line ends with a line feed.
    """

    def __init__(self, at_ms: int) -> None:
        self.at_ms = at_ms
        self._reached: dict[Stream, _Reached] = {"stdout": _Reached(), "stderr": _Reached()}

    def begin_again(self) -> None:
        """Prepare for a reopened stream: it repeats the frames since `at_ms`, and those read before
        are skipped."""
        for reached in self._reached.values():
            reached.to_skip = reached.frames if reached.stamp_ms >= self.at_ms else 0

    def lines(self, number: int, content: bytes) -> Iterator[LogLine]:
        """Yield the lines that end in this frame; a line above `MAX_LINE` bytes is cut."""
        stream: Stream = "stderr" if number == STDERR else "stdout"
        reached = self._reached[stream]
        stamp, _, text = content.partition(b" ")
        at_ms = descriptions.instant_ms(stamp.decode(errors="replace"))
        if at_ms is None or self._was_read(reached, stamp):
            return
        self.at_ms = reached.stamp_ms = at_ms
        if not reached.rest:
            reached.at_ms = at_ms
        reached.rest += text
        while len(reached.rest) > MAX_LINE + 1:
            yield self._cut(stream, _boundary(reached.rest, MAX_LINE))
        if text.endswith(b"\n"):
            yield self._cut(stream, len(reached.rest))

    def unfinished(self) -> Iterator[LogLine]:
        """Yield the lines without a line feed, once nothing more will come."""
        for stream, reached in self._reached.items():
            if reached.rest:
                yield evolve(self._cut(stream, len(reached.rest)), is_open=True)

    @staticmethod
    def _was_read(reached: _Reached, stamp: bytes) -> bool:
        """Note a frame. Return whether it was read before the stream was reopened.

        Timestamps have a fixed width, so they can be compared as text.
        """
        if reached.to_skip and stamp <= reached.latest:
            reached.to_skip -= stamp == reached.stamp
            return True
        reached.frames = reached.frames + 1 if stamp == reached.stamp else 1
        reached.stamp, reached.latest, reached.to_skip = stamp, max(stamp, reached.latest), 0
        return False

    def _cut(self, stream: Stream, size: int) -> LogLine:
        reached = self._reached[stream]
        line, reached.rest = reached.rest[:size], reached.rest[size:]
        text = line.removesuffix(b"\n").decode(errors="replace")
        return LogLine(stream=stream, text=text, at_ms=reached.at_ms)


def _boundary(data: bytes, size: int) -> int:
    """Return where to cut at most `size` bytes of UTF-8 without cutting a character."""
    for at in range(size, max(0, size - 4), -1):
        if data[at] & 0xC0 != 0x80:
            return at
    return size


def frames_of(
    response: requests.Response, *, has_terminal: bool, follow: bool = True
) -> Iterator[Frame]:
    """Yield the frames of a container's log as the engine sends them.

    A connection that breaks gives a `BROKEN` frame, except with `follow`, which reads again anyway.
    """
    try:
        yield from terminal_frames(_pieces(response)) if has_terminal else _multiplexed(response)
    except urllib3.exceptions.HTTPError, HTTPException, OSError:
        if not follow:
            yield STDERR, BROKEN + b"the connection to the engine broke"


def _pieces(response: requests.Response) -> Iterator[bytes]:
    """Yield lines as soon as they arrive. A long line comes in pieces."""
    http: Any = response.raw._fp  # reading by `raw` itself would wait for a full buffer
    while piece := http.readline(PIECE_BYTES):
        yield piece
    response.raw.release_conn()


def _multiplexed(response: requests.Response) -> Iterator[Frame]:
    """Yield frames. Each has 1 byte for the stream's number, 3 unused ones, 4 for the length, and
    the content."""
    while len(head := response.raw.read(8)) == 8:
        yield head[0], response.raw.read(int.from_bytes(head[4:], "big"))


def terminal_frames(pieces: Iterator[bytes]) -> Iterator[Frame]:
    """Yield frames from the log of a container with a terminal, for which the engine sends plain
    text.

    A frame ends with its line. If the engine has cut a line, the next frame begins with the same
    timestamp. A terminal ends lines with CR LF, which become LF.
    """
    rest = b""
    for piece in pieces:
        rest += piece
        stamp = rest[: rest.find(b" ") + 1]
        while stamp and (again := rest.find(stamp, len(stamp))) > 0:
            yield STDOUT, rest[:again]
            rest = rest[again:]
        if rest.endswith(b"\n"):
            yield STDOUT, rest[:-1].removesuffix(b"\r") + b"\n"
            rest = b""
    if rest:
        yield STDOUT, rest


def end(stream: CancellableStream[Any] | Generator[Any]) -> None:
    """End a stream from any thread. The SDK's own method fails if the engine has ended the stream
    before, and so does a generator's while a thread reads it."""
    with contextlib.suppress(OSError, AttributeError, ValueError):
        stream.close()


def next_of[T](stream: Iterator[T], count: int) -> list[T]:
    """Return the next items, at most `count`; fewer at the end of the stream, and none after it."""
    try:
        return list(itertools.islice(stream, count))
    except requests.RequestException, urllib3.exceptions.HTTPError, OSError, ValueError:
        return []  # closed by us, or by an engine that went away


# --- whether a container ended by itself ----------------------------------------------------------
# Programs end with any exit code when asked to stop. So a container that was stopped by hand, or
# with its engine or host, looks as if its work were done or as if it had failed. The engine's
# events show the difference.

KEPT_EVENTS = 256
"""How many events an engine remembers until it is restarted (moby, daemon/events)."""

JUST_NOW_S = 30.0
"""An end is taken as the container's own if a busy engine has forgotten it within this time."""

_ENDING = {signal.SIGINT, signal.SIGQUIT, signal.SIGKILL, signal.SIGTERM}


def was_stopped(events: Iterable[Any], container: str, stop_signal: str, ago_s: float = 0) -> bool:
    """Return whether the container was stopped from outside, given all events of its engine.

    If the engine was restarted and has forgotten the end, the container was stopped with it. If
    newer events have replaced the end, only a container that has ended just now (`ago_s`) counts as
    ended by itself: a busy engine forgets within seconds.
    """
    known = list(events)
    ending = {str(int(number)) for number in _ENDING} | {_number_of(stop_signal)}
    actions = [
        (event.get("Action"), event["Actor"].get("Attributes", {}))
        for event in known
        if event.get("Type", "container") == "container" and event["Actor"]["ID"] == container
    ]
    if not any(action == "die" for action, _ in actions):
        # An engine that still knows the start was not restarted since.
        is_busy = len(known) >= KEPT_EVENTS and ago_s < JUST_NOW_S
        return not any(action == "start" for action, _ in actions) and not is_busy
    last_start = max((n for n, (action, _) in enumerate(actions) if action == "start"), default=-1)
    return any(
        action == "stop" or (action == "kill" and attributes.get("signal") in ending)
        for action, attributes in actions[last_start + 1 :]
    )


def _number_of(name: str) -> str:
    """Return a signal's number as text. The name may lack its SIG."""
    if name.isdigit():
        return name
    found = getattr(signal, f"SIG{name.upper().removeprefix('SIG')}", None)
    return str(int(found)) if isinstance(found, signal.Signals) else name
