"""Send routes to the agents that this manager serves, and know which routes are in force on them.

Each changed route is derived and encoded once, for all agents. Confirmations stay out of the log: a
task that leaves asks its manager, which asks the other managers.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice

from attrs import Factory, define

from meshswarm.cluster.change_feed import ChangeFeed, Watch
from meshswarm.errors import Invalid, MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import NODES, Lane, Peer
from meshswarm.mesh.requests import Chunk, Reply, Request, in_parts
from meshswarm.model.node import NodeState
from meshswarm.model.task import TaskState
from meshswarm.network import routes
from meshswarm.store.view import Key, Table, View

log = logging.getLogger("meshswarm.routes")

PART = 100
"""How many routes are derived in one turn of the event loop, and sent in one chunk."""

MAX_UNSENT = 600_000
"""How many changes an agent may lag behind. Beyond that, its stream ends and begins again."""

PAUSE_S = 0.002
"""The pause between two rounds of changes, for each agent that this manager serves."""

LOOK_S = 0.01
"""The time between two looks at whether agents have confirmed routes."""


@define(eq=False)
class _Reader:
    """One agent's stream."""

    node_id: NodeId
    unsent: set[Key]
    news: asyncio.Event = Factory(asyncio.Event)
    applied: int = 0


class RouteFeed:
    """Serves routes. `others` returns the other managers."""

    def __init__(
        self, feed: ChangeFeed, endpoint: Endpoint, others: Callable[[], Iterable[Peer]]
    ) -> None:
        self._feed, self._endpoint, self._others = feed, endpoint, others
        self._encoded: dict[Key, bytes] = {}
        self._index = -1
        """The log index of the routes in `_encoded`."""
        self._changed_at = 0
        """The log index at which a route last changed."""
        self._readers: dict[NodeId, _Reader] = {}
        self._is_needed = asyncio.Event()
        self._watch: Watch | None = None
        endpoint.on_stream(routes.STREAM, self._serve, roles=NODES)
        endpoint.on_call(routes.CONFIRM, self._confirm, roles=NODES)
        endpoint.on_notify(routes.APPLIED, self._on_applied, roles=NODES)

    async def run(self) -> None:
        """Follow the state from the first request on, until cancelled."""
        await self._is_needed.wait()
        with self._feed.watching(frozenset({*routes.KINDS, Table.ROLLOUTS})) as watch:
            self._watch = watch
            while True:
                await watch.wait()
                await self._derive(self._feed.view, watch.take()[1])
                await asyncio.sleep(PAUSE_S * len(self._readers))

    async def _derive(self, view: View, changed: frozenset[Key] | None) -> None:
        """Derive the routes of the changed rows, then hand all of them to the readers at once."""
        everything = changed is None
        keys = chain(
            list(self._encoded) if everything else (),
            routes.all_keys(view) if everything else _concerned(view, changed or ()),
        )
        news: dict[Key, bytes] = {}
        gone: set[Key] = set()
        waiting: set[NodeId | None] = set()
        while part := list(islice(keys, PART)):
            await self._feed.turns.next(len(part) / PART)
            for key in part:
                waiting.add(_preparing_node(view, key))
                if (route := routes.route_of(view, key)) is None:
                    gone.update({key} & self._encoded.keys())
                elif (encoded := routes.encode_change(key, route)) != self._encoded.get(key):
                    news[key] = encoded
        self._encoded.update(news)
        for key in gone:
            del self._encoded[key]
        self._index = view.index
        self._changed_at = view.index if news or gone else self._changed_at
        for reader in self._readers.values():
            if len(reader.unsent) <= MAX_UNSENT:
                reader.unsent.update(news, gone)
            if reader.unsent or reader.node_id in waiting:
                reader.news.set()

    async def _reach(self, index: int) -> None:
        """Return once the routes are at least as new as this log index."""
        self._is_needed.set()
        while self._index < index:
            if self._watch is not None:
                self._watch.wake()
            await asyncio.sleep(LOOK_S)

    async def _serve(self, request: Request) -> AsyncIterator[Chunk]:
        """Yield all routes, then their changes. The last chunk of each round has the log index."""
        await self._reach(self._feed.view.index)
        reader = self._readers[request.peer.id] = _Reader(request.peer.id, set(self._encoded))
        try:
            while len(reader.unsent) <= MAX_UNSENT:
                index, keys, reader.unsent = self._index, list(reader.unsent), set()
                reader.news.clear()
                items = zip(keys, list(map(self._encoded.get, keys)), strict=True)
                for at in range(0, len(keys) or 1, PART):
                    part = [
                        it or routes.encode_change(key, None) for key, it in islice(items, PART)
                    ]
                    data = b"".join([codec.array_head(len(part)), *part])
                    await self._feed.turns.next(0.1)
                    yield Chunk(index if at + PART >= len(keys) else None, in_parts(data))
                await reader.news.wait()
            raise Unavailable(f"{request.peer.name} lags more than {MAX_UNSENT} routes behind")
        finally:
            if self._readers.get(reader.node_id) is reader:
                del self._readers[reader.node_id]

    def _on_applied(self, peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
        if not isinstance(body, int):
            raise codec.Undecodable(f"not a log index: {body!r:.100}")
        if reader := self._readers.get(peer.id):
            reader.applied = body

    async def _confirm(self, request: Request) -> Reply:
        match request.body:
            case [int() as index, bool() as everywhere]:
                return Reply(await self.confirm(index, everywhere=everywhere))
            case _:
                raise Invalid("the request must name a log index")

    async def confirm(self, index: int, *, everywhere: bool) -> bool:
        """Return whether live nodes have put the routes of a log index in force within `CONFIRM_S`.

        Without `everywhere`, only agents served here count.
        """
        others = [peer for peer in self._others() if everywhere and self._is_live(peer.id)]
        with suppress(TimeoutError):
            async with asyncio.timeout(routes.CONFIRM_S), asyncio.TaskGroup() as group:
                asked = [
                    group.create_task(self._ask(peer, index), name="confirm") for peer in others
                ]
                await self._reach(index)
                needed = self._changed_at
                while self._lag(needed):  # noqa: ASYNC110 -- nodes may also fall silent
                    await asyncio.sleep(LOOK_S)
            return all(mount.result() for mount in asked)
        return False

    def _lag(self, index: int) -> bool:
        readers = self._readers.values()
        return any(reader.applied < index and self._is_live(reader.node_id) for reader in readers)

    def _is_live(self, node_id: NodeId) -> bool:
        node = self._feed.view.nodes.get(node_id)
        return node is not None and node.state is not NodeState.DOWN

    async def _ask(self, manager: Peer, index: int) -> bool:
        try:
            link, body = self._endpoint.link(manager), [index, False]
            reply = await link.call(Lane.DATA, routes.CONFIRM, body, timeout_s=routes.CONFIRM_S)
        except MeshswarmError as error:
            log.info("%s confirms no routes: %s", manager.name, error.message)
            return False
        return reply.body is True


def _concerned(view: View, changed: Iterable[Key]) -> Iterator[Key]:
    """Yield the changed keys, those of the tasks on changed nodes, and those of their services.

    The route of a service with a volume group also follows from that group, and from its stack.
    """
    services: set[str] = set()
    members: set[str] = set()
    stacks: set[str | None] = set()
    for table, key in changed:
        if table is Table.VOLUME_SETS and key in view.volume_sets:
            members.update(view.volume_sets[key].services)
        elif table is Table.SERVICES and (service := view.services.get(ServiceId(key))):
            stacks.add(service.spec.stack)
        if table in (Table.SERVICES, Table.ROLLOUTS):
            services.add(key)
            continue
        yield table, key
        tasks = [TaskId(key)] if table is Table.TASKS else []
        if table is Table.NODES:
            tasks += view.tasks_by_node.get(NodeId(key), ())
            yield from ((Table.TASKS, task_id) for task_id in tasks)
        services.update(
            view.tasks[task_id].service_id for task_id in tasks if task_id in view.tasks
        )
    for row in view.volume_sets.values() if members or stacks else ():
        for member in filter(None, map(view.service_named, row.services)):
            if member.spec.name in members or member.spec.stack in stacks:
                services.add(member.id)
    yield from ((Table.SERVICES, service_id) for service_id in services)


def _preparing_node(view: View, key: Key) -> NodeId | None:
    """Return the node of a task that is not prepared yet. That node waits for routes as new as the
    task, even if none has changed."""
    task = view.tasks.get(TaskId(key[1])) if key[0] is Table.TASKS else None
    return task.node_id if task and task.status.state < TaskState.READY else None
