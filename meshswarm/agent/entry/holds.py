"""Let requests wait in Traefik until their service has a ready task.

Traefik's `forwardAuth` asks the agent before it passes a request on, and the agent delays its
answer. The request and its body stay with Traefik.
"""

import asyncio
import re
from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import suppress

from meshswarm.agent.entry.second_pass import HOLD, HOLD_S, ROUND_S, ROUNDS
from meshswarm.ids import ServiceId, TaskId

MAX_HELD = 1_000
"""How many requests may wait for one service on one node."""

MAX_HELD_IN_ALL = 4_000
"""How many requests may wait on one node."""

CLOSE_S = 5.0
"""How long Traefik has to read an answer."""

_REQUEST = re.compile(rf"GET {HOLD}([\w-]+)/([\w-]+)/([0-9]{{1,2}}) HTTP/1\.".encode())

_GO_ON = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"


def is_hold(line: bytes) -> bool:
    """Return whether this is the first line of Traefik's question about a request."""
    return _REQUEST.match(line) is not None


def _refusal(why: str) -> bytes:
    head = "HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain\r\nRetry-After: 5\r\n"
    return f"{head}Content-Length: {len(why) + 1}\r\nConnection: close\r\n\r\n{why}\n".encode()


class Holds:
    """The waiting requests of one node. `news` is set when the first one waits for a service."""

    def __init__(self) -> None:
        self.waiting: Counter[ServiceId] = Counter()
        self.news = asyncio.Event()
        self._ready: dict[TaskId, Mapping[ServiceId, bool]] = {}
        self._changed = asyncio.Event()

    def put(self, entry: TaskId, ready: Mapping[ServiceId, bool]) -> None:
        """Note the services that may go to zero, and whether this Traefik has a task for each."""
        if ready != self._ready.get(entry):
            self._ready[entry] = ready
            self._changed.set()
            self._changed = asyncio.Event()

    def keep(self, entries: Collection[TaskId]) -> None:
        """Forget all other tasks of the entry."""
        self._ready = {key: one for key, one in self._ready.items() if key in entries}

    async def serve(
        self, line: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Answer a question for which `is_hold` is true. Traefik hangs up if its client does."""
        found = _REQUEST.match(line)
        assert found is not None
        entry, service = TaskId(found[1].decode()), ServiceId(found[2].decode())

        async def answer() -> None:
            writer.write(await self.answer(entry, service, int(found[3])))

        async with asyncio.timeout(ROUND_S + CLOSE_S), asyncio.TaskGroup() as group:
            answering = group.create_task(answer(), name="held request")
            await _until_closed(reader)
            answering.cancel()

    async def answer(self, entry: TaskId, service: ServiceId, round_: int) -> bytes:
        """Wait for one of `ROUNDS` rounds at most, and return the response for Traefik."""
        if self._state(entry, service) is False:
            is_full = self.waiting[service] >= MAX_HELD or self.waiting.total() >= MAX_HELD_IN_ALL
            if is_full and round_ == 1:
                return _refusal("The service is starting, and too many requests wait for it.")
            await self._wait(entry, service)
        state = self._state(entry, service)
        if state is None:
            return _refusal("The service was changed or removed while it was starting.")
        if not state and round_ >= ROUNDS:
            return _refusal(f"The service has not started within {HOLD_S:g} s.")
        return _GO_ON

    def _state(self, entry: TaskId, service: ServiceId) -> bool | None:
        """Return whether the service is ready; None if its requests are no longer held. An agent
        that has just started does not know yet, and lets the request wait."""
        return self._ready[entry].get(service) if entry in self._ready else False

    async def _wait(self, entry: TaskId, service: ServiceId) -> None:
        if not self.waiting[service]:
            self.news.set()
        self.waiting[service] += 1
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(ROUND_S):
                    while self._state(entry, service) is False:
                        await self._changed.wait()
        finally:
            self.waiting -= Counter([service])


async def _until_closed(reader: asyncio.StreamReader) -> None:
    with suppress(OSError):
        while await reader.read(1 << 16):
            pass
