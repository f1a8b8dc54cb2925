"""Stream the events of the swarm, and for admins those of the local engine between them."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, suppress

from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from meshswarm.api.access import caller_of
from meshswarm.api.backend import Backend
from meshswarm.api.docker import event_json
from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.endpoint import endpoint
from meshswarm.api.docker.engine import (
    ASK_S,
    MAX_ANSWER_BYTES,
    USING_THE_ENGINE,
    Engine,
    NoEngine,
    engine_of,
)
from meshswarm.api.docker.filters import Filters, filters_of
from meshswarm.api.docker.passing_on import target_of, until_first_ends, until_gone
from meshswarm.api.docker.query import instant_ms
from meshswarm.api.docker.replies import encoded
from meshswarm.api.exchange import backend_of, refusal
from meshswarm.cluster.clients.needs import visible
from meshswarm.errors import Invalid
from meshswarm.model.access import Access
from meshswarm.store.guards.own_stacks import own_view
from meshswarm.store.view import Table, View
lazy from meshswarm.cluster.outbound.http_client import Answer

FILTERS = (
    *("container", "daemon", "event", "image", "label", "plugin", "scope", "type", "volume"),
    *("config", "network", "node", "secret", "service", "task"),
)

OBJECTS_IN_A_TURN = 200
"""How many objects are compared before the manager's other work gets a turn."""

Write = Callable[[bytes], Awaitable[None]]


async def events(request: Request) -> Response:
    """Answer with one line of JSON for each event. Those of tasks come only with `type=task`."""
    caller, filters = caller_of(request), filters_of(request, FILTERS)
    since_ms, until_ms = instant_ms(request, "since"), instant_ms(request, "until")
    if since_ms and until_ms and until_ms < since_ms:
        raise Invalid("`since` time cannot be after `until` time")
    kinds = filters["type"] or set(event_json.TYPES.values()) - {"task"}
    asked = {table for table, kind in event_json.TYPES.items() if kind in kinds}
    tables = visible(caller, frozenset(asked if filters.equals("scope", "swarm") else ()))
    stream = _Events(
        _Swarm(backend_of(request), tables, filters, (since_ms, until_ms), caller.access)
    )
    engine = engine_of(request)
    may_see = caller.access.role.includes(USING_THE_ENGINE.role)
    if may_see and filters.equals("scope", "local") and await engine.version():
        stream.local = (engine, await target_of(request, engine))
    return stream


class _Swarm:
    """The events that one client gets of the swarm."""

    def __init__(
        self,
        backend: Backend,
        tables: frozenset[Table],
        filters: Filters,
        times_ms: tuple[int | None, int | None],
        access: Access,
    ) -> None:
        self._feed = backend.feed
        self._view = own_view(backend.view, access)
        self._tables = tables
        self._filters = filters
        self._since_ms, self._until_ms = times_ms
        self._access = access

    async def tell_past(self, write: Write) -> None:
        """Write the events after `since` that the state still shows."""
        if self._since_ms is None:
            return
        found: list[Json] = []
        async for kind, key in self._in_turns(await self._objects(self._view)):
            found += filter(self._is_wanted, event_json.past(self._view, kind, key))
        found.sort(key=lambda event: event["timeNano"])
        for at in range(0, len(found), OBJECTS_IN_A_TURN):
            await write(b"".join(map(_line, found[at : at + OBJECTS_IN_A_TURN])))
            await self._feed.turns.next()

    async def follow(self, write: Write) -> None:
        """Write events until the time `until`. A slow client gets several changes as one."""
        left_s = None if self._until_ms is None else self._until_ms / 1e3 - time.time_ns() / 1e9
        with self._feed.watching(self._tables) as watch, suppress(TimeoutError):
            async with asyncio.timeout(left_s):
                while True:
                    await watch.wait()
                    before, (view, keys) = self._view, watch.take()
                    self._view = own_view(view, self._access)
                    if keys is not None:
                        ours = frozenset(key for key in keys if key[0] in self._tables)
                        await self._tell(before, event_json.objects_of(ours), write)
                    elif before is not self._view:
                        await self._tell(before, await self._objects(before, self._view), write)

    async def _tell(self, before: View, objects: list[tuple[str, str]], write: Write) -> None:
        async for kind, key in self._in_turns(objects):
            event = event_json.change(before, self._view, kind, key)
            if event is not None and self._is_wanted(event):
                await write(_line(event))

    async def _objects(self, *views: View) -> list[tuple[str, str]]:
        found: dict[tuple[str, str], None] = {}
        for view in views:
            for table in self._tables:
                kind = event_json.TYPES[table]
                found.update(((kind, key), None) for key in getattr(view, table.value))
                await self._feed.turns.next()
        return list(found)

    async def _in_turns(self, objects: Iterable[tuple[str, str]]) -> AsyncIterator[tuple[str, str]]:
        for number, found in enumerate(objects, start=1):
            yield found
            if number % OBJECTS_IN_A_TURN == 0:
                await self._feed.turns.next()

    def _is_wanted(self, event: Json) -> bool:
        at_ms = event["timeNano"] // 1_000_000
        is_in_time = (self._since_ms or 0) <= at_ms <= (self._until_ms or at_ms)
        return is_in_time and event_json.passes(event, self._filters)


class _Events(Response):
    """Ends when the engine's stream does, so that the client connects again and misses nothing."""

    def __init__(self, swarm: _Swarm) -> None:
        super().__init__(media_type="application/json")
        del self.headers["content-length"]
        self._swarm = swarm
        self.local: tuple[Engine, bytes] | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def write(lines: bytes) -> None:
            await send({"type": "http.response.body", "body": lines, "more_body": True})

        has_begun = False
        try:
            async with AsyncExitStack() as stack:
                local = await _subscribed(stack, *self.local) if self.local else None
                await send(
                    {"type": "http.response.start", "status": 200, "headers": self.raw_headers}
                )
                has_begun = True
                await until_first_ends(self._tell(local, write), until_gone(receive))
        except NoEngine as error:
            if not has_begun:
                await refusal(error)(scope, receive, send)
                return
        await send({"type": "http.response.body"})

    async def _tell(self, local: Answer | None, write: Write) -> None:
        await self._swarm.tell_past(write)
        if local is None:
            await self._swarm.follow(write)
        else:
            await until_first_ends(self._until_cancelled(write), _pass_lines(local, write))

    async def _until_cancelled(self, write: Write) -> None:
        """Follow the swarm. The engine knows `until` too, and may have more to say by then."""
        await self._swarm.follow(write)
        await asyncio.Event().wait()


async def _subscribed(stack: AsyncExitStack, engine: Engine, target: bytes) -> Answer:
    """Return the engine's stream once it has begun, so that the client misses no later event."""
    answer = await stack.enter_async_context(engine.exchange("GET", target, head_s=ASK_S))
    if (status := answer.status) != 200:
        raise NoEngine(f"the engine at {engine.address} refuses its events with status {status}")
    return answer


async def _pass_lines(local: Answer, write: Write) -> None:
    """Pass on whole lines, but no events of a swarm that the engine itself is part of."""
    rest = b""
    async for piece in local.body:
        *lines, rest = (rest + piece).split(b"\n")
        if len(rest) > MAX_ANSWER_BYTES:
            raise NoEngine("an event of the engine is too long")
        for line in filter(None, lines):
            if b'"swarm"' not in line or json.loads(line).get("scope") != "swarm":
                await write(line + b"\n")


def _line(event: Json) -> bytes:
    return (encoded(event) + "\n").encode()


ROUTES = (endpoint("GET", "/events", events),)
