"""Share the event loop between coroutines that have much to do at the same instant."""

import asyncio
from collections import deque

TURN_S = 0.01
"""The time that one part of a node may take in each turn of the event loop."""

BRIEF_S = 0.001
"""Work that takes less time is not counted, because counting it costs a call in the next turn."""


class Turns:
    """Limit the work in each turn of the loop, by making further coroutines wait for the next turn.

    A manager's heartbeats must not wait for all tasks, sessions or watchers that have news at the
    same time.
    """

    def __init__(self) -> None:
        self._waiting: deque[tuple[asyncio.Future[None], float]] = deque()
        self._left = 1.0
        """The part of this turn that is still free."""
        self._is_counting = False

    async def next(self, share: float = 1.0) -> None:
        """Return when the caller may work for a moment, in the order of the calls.

        `share` is the part of a turn that the work fills: 1 or more leaves no time for others.
        """
        loop = asyncio.get_running_loop()
        if not self._is_counting:
            self._is_counting = True
            self._left = 1.0 - share
            loop.call_soon(self._pass_on)
        elif not self._waiting and share <= self._left:
            self._left -= share
        else:
            turn = loop.create_future()
            self._waiting.append((turn, share))
            await turn

    def _pass_on(self) -> None:
        """Start the next turn with the coroutines that waited for it."""
        self._left = 1.0
        while self._waiting and (self._left == 1.0 or self._waiting[0][1] <= self._left):
            turn, share = self._waiting.popleft()
            if not turn.done():  # else its coroutine was cancelled
                turn.set_result(None)
                self._left -= share
        if self._left < 1.0:
            asyncio.get_running_loop().call_soon(self._pass_on)
        else:
            self._is_counting = False


class Allowance:
    """The time that one part of a node may take in each turn, over all its calls in that turn.

    Each socket with messages and each completed write may bring it more work.
    """

    def __init__(self, most_s: float = TURN_S) -> None:
        self._most_s = most_s
        self.left_s = most_s
        """The time that is left in this turn."""

    def spend(self, lasted_s: float) -> None:
        """Subtract time from what is left in this turn. The next turn starts with the full time."""
        if lasted_s < BRIEF_S:
            return
        if self.left_s == self._most_s:
            asyncio.get_running_loop().call_soon(self._begin_anew)
        self.left_s -= lasted_s

    def _begin_anew(self) -> None:
        self.left_s = self._most_s
