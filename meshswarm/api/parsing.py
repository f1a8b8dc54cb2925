"""Parse HTTP in small portions, so that no input holds up the manager's loop.

One read can contain tens of thousands of headers or chunks, and many connections can have such a
read at once. Parsing comes before any login.
"""

import asyncio
import re
from collections.abc import Callable

import h11

PORTION_S = 0.005
"""The time for parsing in each turn of the event loop."""

MAX_HEAD_BYTES = 16 << 10

MAX_UNPARSED_BYTES = 4 << 20

_END_OF_HEAD = re.compile(rb"\n\r?\n")


class Portions:
    """The time for parsing that a group of connections shares."""

    def __init__(self) -> None:
        self._ends_at: float | None = None
        self._waiting: dict[Callable[[], None], None] = {}

    def has_time(self, resume: Callable[[], None]) -> bool:
        """Return whether this turn has time left. If not, `resume` is called in a later one."""
        loop = asyncio.get_running_loop()
        if self._ends_at is None:
            self._ends_at = loop.time() + PORTION_S
            loop.call_soon(self._next_turn)
        elif loop.time() >= self._ends_at:
            self._waiting[resume] = None
            return False
        return True

    def _next_turn(self) -> None:
        self._ends_at = None
        while self._waiting and not self._is_over():
            resume = next(iter(self._waiting))
            del self._waiting[resume]
            resume()

    def _is_over(self) -> bool:
        return self._ends_at is not None and asyncio.get_running_loop().time() >= self._ends_at


class Parser(h11.Connection):
    """The server's side of a connection. It pauses when its portion is used up."""

    def __init__(self, portions: Portions, resume: Callable[[], None]) -> None:
        super().__init__(h11.SERVER, MAX_HEAD_BYTES)
        self._portions = portions
        self._resume = resume

    def next_event(self) -> h11.Event | type[h11.NEED_DATA] | type[h11.PAUSED]:
        """Return the next event. Raises `h11.RemoteProtocolError` beyond a limit."""
        unparsed = len(self._receive_buffer)
        if unparsed > MAX_UNPARSED_BYTES:
            raise h11.RemoteProtocolError("the chunks are too small")
        if not self._portions.has_time(self._resume):
            return h11.PAUSED
        # h11 limits only a head that is not complete yet.
        is_long = self.their_state is h11.IDLE and unparsed > MAX_HEAD_BYTES
        if is_long and not _END_OF_HEAD.search(self.trailing_data[0], 0, MAX_HEAD_BYTES):
            raise h11.RemoteProtocolError("the head is too large")
        return super().next_event()
