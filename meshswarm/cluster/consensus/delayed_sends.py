"""Delay news that is not urgent for peers, so that it can travel with other messages.

Such news are commit indexes, and the messages that `raft.thrifty_sends` holds back. When commands
come one after the other, half of all messages would be appends with nothing but a commit index, and
their answers. They would delay the answers to commands.
"""

from collections.abc import Callable
from typing import Protocol

from meshswarm.ids import Index
from meshswarm.raft.types import PeerNews

NOTICE_S = 0.005
"""How long news waits. News that comes while older news waits may wait up to twice as long."""


class Clock(Protocol):
    """The part of an event loop that is needed here."""

    def call_later(self, delay: float, callback: Callable[[], None]) -> object:
        """Call `callback` after `delay` seconds."""


class DelayedSends:
    """Calls `tell` with a leader's news (`raft.types.PeerNews`), shortly after it was first
    seen."""

    def __init__(self, tell: Callable[[PeerNews], None], clock: Clock) -> None:
        self._tell = tell
        self._clock = clock
        self._waiting: PeerNews | None = None
        self._newest = PeerNews(Index(0), Index(0), 0)

    def look(self, news: PeerNews) -> None:
        """Note the present news."""
        if news != self._newest:
            self._newest = news
            if self._waiting is None:
                self._begin()

    def _begin(self) -> None:
        self._waiting = self._newest
        self._clock.call_later(NOTICE_S, self._ripe)

    def _ripe(self) -> None:
        ripe = self._waiting
        assert ripe is not None, "nothing waits"
        self._tell(ripe)  # this may add newer news
        self._waiting = None
        if self._newest != ripe:
            self._begin()
