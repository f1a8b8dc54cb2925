"""Send waiting items together: one call carries everything that gathered during the last one.

So the number of messages does not grow with the load. An item that finds no others waiting is sent
at once.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Sequence

from meshswarm.errors import MeshswarmError

type Send[Item, Answer] = Callable[[list[Item]], Awaitable[Sequence[Answer]]]
"""Sends the items, in order, and returns an answer for each. An exception is the answer for all of
them."""

Start = Callable[[Coroutine[object, object, None], str], object]
"""Runs the coroutine as a task with this name, in the caller's TaskGroup."""

WINDOW = 2
"""How many calls may be under way at once: the next one is sent while the answers to one return."""


class Batching[Item, Answer]:
    """Gathers items for `send`: at most `most_items`, or about `most_bytes`, in one call.

    `size_of` returns an item's size in bytes. The queue has no limit of its own; callers limit how
    many items they put.
    """

    def __init__(
        self,
        send: Send[Item, Answer],
        start: Start,
        *,
        name: str,
        size_of: Callable[[Item], int],
        most_items: int,
        most_bytes: int,
    ) -> None:
        self._send = send
        self._start = start
        self._name = name
        self._size_of = size_of
        self._most_items, self._most_bytes = most_items, most_bytes
        self._waiting: deque[tuple[Item, asyncio.Future[Answer]]] = deque()
        self._under_way = 0
        self._is_due = False

    async def put(self, item: Item) -> Answer:
        """Return the answer for `item`. Cancelling one caller does not affect the items of
        others."""
        if not self._waiting and not self._under_way:
            # Nobody else waits, so no separate task is needed.
            self._under_way = 1
            try:
                (answer,) = await self._send([item])
            finally:
                self._under_way -= 1
                if self._waiting:
                    self._send_more()
            return answer
        future: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()
        self._waiting.append((item, future))
        self._send_soon()
        return await future

    def _send_soon(self) -> None:
        """Start a call once all callers of this turn of the loop have put their items.

        Callers that were answered together ask again together, so their items travel in one call.
        """
        if not self._is_due and self._under_way < WINDOW:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._send_what_came)

    def _send_what_came(self) -> None:
        self._is_due = False
        self._send_more()

    def _send_more(self) -> None:
        """Start a call for the waiting items, unless enough calls are under way."""
        if not self._waiting or self._under_way >= WINDOW:
            return
        work = self._run()
        try:
            self._start(work, self._name)
        except RuntimeError:  # The task group is ending, so nobody will need an answer.
            work.close()
            for _, future in self._waiting:
                future.cancel()
        else:
            self._under_way += 1

    async def _run(self) -> None:
        try:
            while self._waiting:
                await self._send_some()
        finally:
            self._under_way -= 1

    async def _send_some(self) -> None:
        items, futures = self._take()
        try:
            answers = await self._send(items)
        except MeshswarmError as error:
            for future in futures:
                if not future.done():
                    future.set_exception(error)
            return
        except BaseException:
            for future in futures:
                future.cancel()
            raise
        assert len(answers) == len(items), f"{len(answers)} answers for {len(items)} items"
        for future, answer in zip(futures, answers, strict=True):
            if not future.done():
                future.set_result(answer)

    def _take(self) -> tuple[list[Item], list[asyncio.Future[Answer]]]:
        """Return the next waiting items, up to the limits, without those whose callers have
        gone."""
        items: list[Item] = []
        futures: list[asyncio.Future[Answer]] = []
        size = 0
        while self._waiting and len(items) < self._most_items:
            item, future = self._waiting[0]
            size += self._size_of(item)
            if items and size > self._most_bytes:
                break
            self._waiting.popleft()
            if not future.done():
                items.append(item)
                futures.append(future)
        return items, futures
