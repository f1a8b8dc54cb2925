"""Stream the events of the swarm, and for admins those of the local engine between them."""

import asyncio
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, suppress

from attrs import Factory, frozen
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from meshswarm.api.access import caller_of
from meshswarm.api.backend import Backend
from meshswarm.api.docker.bodies import Json, encoded
from meshswarm.api.docker.endpoint import Filters, endpoint, filters_of, instant_ms
from meshswarm.api.docker.engine import (
    ASK_S,
    MAX_ANSWER_BYTES,
    USING_THE_ENGINE,
    Engine,
    NoEngine,
    engine_of,
)
from meshswarm.api.docker.nodes import STATES
from meshswarm.api.docker.passing_on import target_of, until_first_ends, until_gone
from meshswarm.api.docker.specs.shape import file_id, network_id
from meshswarm.api.docker.task_rows import UPDATE_STATES, state_of
from meshswarm.api.exchange import backend_of, refusal
from meshswarm.cluster.clients.needs import visible
from meshswarm.errors import Invalid
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.access import Access
from meshswarm.model.file import FileKind
from meshswarm.store.guards.own_stacks import own_view
from meshswarm.store.lookups.docker_swarm import wanted_role
from meshswarm.store.view import Key, Table, View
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
    kinds = filters["type"] or set(TYPES.values()) - {"task"}
    asked = {table for table, kind in TYPES.items() if kind in kinds}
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
            found += filter(self._is_wanted, past(self._view, kind, key))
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
                        await self._tell(before, objects_of(ours), write)
                    elif before is not self._view:
                        await self._tell(before, await self._objects(before, self._view), write)

    async def _tell(self, before: View, objects: list[tuple[str, str]], write: Write) -> None:
        async for kind, key in self._in_turns(objects):
            event = change(before, self._view, kind, key)
            if event is not None and self._is_wanted(event):
                await write(_line(event))

    async def _objects(self, *views: View) -> list[tuple[str, str]]:
        found: dict[tuple[str, str], None] = {}
        for view in views:
            for table in self._tables:
                kind = TYPES[table]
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
        return is_in_time and passes(event, self._filters)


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


# --- the change of a row as Docker's events (pure) ------------------------------------------------

TYPES = {
    Table.SERVICES: "service",
    Table.ROLLOUTS: "service",
    Table.NODES: "node",
    Table.MEMBERS: "node",
    Table.SECRETS: "secret",
    Table.CONFIGS: "config",
    Table.NETWORKS: "network",
    Table.DECLARED_NETWORKS: "network",
    Table.TASKS: "task",
}
"""The type of the objects that each table describes. An object has one key in all its tables."""


@frozen
class Seen:
    """An object as events show it. It is updated when `watched` or `edition` changes."""

    id: str
    name: str
    created_at_ms: int
    updated_at_ms: int = 0
    watched: Mapping[str, str] = Factory(dict)
    """The values that an update reports as `KEY.old` and `KEY.new`."""
    edition: object = None


def objects_of(keys: frozenset[Key]) -> list[tuple[str, str]]:
    """Return the type and key of each object that these rows describe."""
    return sorted({(TYPES[table], key) for table, key in keys if table in TYPES})


def change(before: View, after: View, kind: str, key: str) -> Json | None:
    """Return the event that leads from one view to the other; None if the object is the same."""
    old, new = _seen(before, kind, key), _seen(after, kind, key)
    if old is None or new is None or old.id != new.id:
        one, action = (new, "create") if new else (old, "remove")
        return _event(kind, action, one, after.clock_ms) if one else None
    changed = {
        f"{name}.{side}": value
        for name in new.watched
        if old.watched.get(name) != new.watched[name]
        for side, value in (("old", old.watched.get(name)), ("new", new.watched[name]))
        if value
    }
    if changed or old.edition != new.edition:
        return _event(kind, "update", new, after.clock_ms, changed)
    return None


def past(view: View, kind: str, key: str) -> Iterator[Json]:
    """Yield what the state still tells of an object: its creation and its last update."""
    if (one := _seen(view, kind, key)) is not None:
        yield _event(kind, "create", one, one.created_at_ms)
        if one.updated_at_ms > one.created_at_ms:
            yield _event(kind, "update", one, one.updated_at_ms)


def passes(event: Json, filters: Filters) -> bool:
    """Return whether an event of the swarm passes Docker's filters."""
    actor = event["Actor"]
    names = (actor["ID"], actor["Attributes"]["name"])
    kinds = (*TYPES.values(), "container", "image", "volume", "plugin", "daemon")
    return (
        filters.equals("event", event["Action"])
        and filters.labelled(actor["Attributes"])
        and all(any(filters.begins(kind, name) for name in names) for kind in kinds)
    )


def _event(
    kind: str, action: str, seen: Seen, at_ms: int, changed: Mapping[str, str] | None = None
) -> Json:
    return {
        "Type": kind,
        "Action": action,
        "Actor": {"ID": seen.id, "Attributes": {"name": seen.name, **(changed or {})}},
        "scope": "swarm",
        "time": at_ms // 1_000,
        "timeNano": at_ms * 1_000_000,
    }


def _seen(view: View, kind: str, key: str) -> Seen | None:
    if kind == "service":
        return _service(view, ServiceId(key))
    if kind == "node":
        return _node(view, NodeId(key))
    if kind == "task":
        task = view.tasks.get(TaskId(key))
        if task is None:
            return None
        return Seen(key, task.name, task.created_at_ms, watched={"state": state_of(task)})
    if kind == "network":
        declared = view.declared_networks.get(key)
        exists = declared is not None or key in view.networks
        at_ms = declared.created_at_ms if declared else 0
        return Seen(network_id(key), key, at_ms) if exists else None
    row = view.file(FileKind(kind), key)
    if row is None:
        return None
    own_id = file_id(view, FileKind(kind), key)
    return Seen(own_id, key, row.created_at_ms, row.updated_at_ms, edition=row.version)


def _service(view: View, key: ServiceId) -> Seen | None:
    service, rollout = view.services.get(key), view.rollouts.get(key)
    if service is None:
        return None
    spec = service.spec
    watched = {
        "image": spec.task.image or "",
        "replicas": "" if spec.mode.is_global else str(spec.replicas),
        "updatestate": UPDATE_STATES[rollout.phase][0] if rollout else "",
    }
    times = service.created_at_ms, service.updated_at_ms
    return Seen(key, spec.name, *times, watched, service.version)


def _node(view: View, key: NodeId) -> Seen | None:
    node, member = view.nodes.get(key), view.members.get(key)
    if node is None:
        return None
    watched = {
        "state": STATES[node.state],
        "availability": node.availability.value,
        "role": node.role.value,
        "desiredrole": wanted_role(view, node).value,
    }
    born_ms = member.since_ms if member else node.since_ms
    return Seen(key, node.name, born_ms, node.since_ms, watched, node.labels)
