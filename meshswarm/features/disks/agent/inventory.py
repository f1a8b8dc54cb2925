"""List what takes space in this node's engine, and remove single items on request.

*Invariant:* nothing is removed that a task of this node needs, whatever the caller saw earlier.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager

from attrs import evolve

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.agent.task_record import HeldState, Records
from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.disks.agent.engine_storage import EngineStorage
from meshswarm.formats import codec
from meshswarm.ids import TaskId
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.disk_use import Item, ItemKind, Items, ListRequest, RemoveRequest, images_of
from meshswarm.model.service import RuntimeKind
from meshswarm.store.assignments import Assignment
from meshswarm.store.lookups.disks import can_mean, in_words, sources_of
from meshswarm.store.lookups.volumes import name_for, slot_of

log = logging.getLogger(__name__)

ITEMS_A_CHUNK = 50


class Inventory:
    """Answers the requests of `model.disk_use`. `look_soon` has the free space measured again."""

    def __init__(
        self,
        storage: EngineStorage,
        runtime: Runtime,
        records: Callable[[], Records],
        node_name: str,
        look_soon: Callable[[], None],
    ) -> None:
        self._storage, self._runtime, self._records = storage, runtime, records
        self._name, self._look_soon = node_name, look_soon
        self._calls = Calls("docker-storage", 2)
        self._measuring = Calls("docker-sizes", 1)

    async def listed(self, request: Request) -> AsyncIterator[Chunk]:
        """Yield the items of the requested kinds, with the sizes that are known in time."""
        asked = codec.structure(request.body, ListRequest)
        self._look_soon()
        await self._measure(asked.sizes_within_s)
        items = ended_containers(self._records()) if ItemKind.CONTAINER in asked.kinds else []
        with self._engine_errors():
            if ItemKind.IMAGE in asked.kinds:
                items += await self._calls.run(self._storage.images)
            if ItemKind.VOLUME in asked.kinds:
                items += await self._calls.run(self._storage.volumes)
        sizes = self._storage.sizes
        for first in range(0, len(items), ITEMS_A_CHUNK):
            some = items[first : first + ITEMS_A_CHUNK]
            sized = (evolve(item, size_bytes=sizes.get((item.kind, item.id))) for item in some)
            yield Chunk(None, (codec.encode(Items(tuple(sized))),))
            await asyncio.sleep(0)

    async def _measure(self, within_s: float) -> None:
        """Wait a while for sizes. A late measurement goes on, and serves the next request."""
        if within_s <= 0:
            return
        try:
            async with asyncio.timeout(within_s):
                await self._measuring.run(self._storage.measure)
        except TimeoutError:
            log.info("the engine has not measured its storage within=%gs", within_s)
        except RuntimeFailure as failure:
            log.warning("the engine cannot measure its storage: %s", failure.message)

    async def remove(self, request: Request) -> Reply:
        """Remove an item, unless it is gone already. Raises `Conflict` if it must stay."""
        item = codec.structure(request.body, RemoveRequest).item
        with self._engine_errors():
            if item.kind is ItemKind.CONTAINER:
                await self._remove_container(item)
            else:
                await self._remove_stored(item)
        log.info("removed %s=%r", item.kind.value, item.title)
        self._look_soon()
        return Reply(None)

    async def empty_build_cache(self, request: Request) -> Reply:
        """Answer `BUILD_CACHE_METHOD`. The engine keeps what a running build uses."""
        storage, is_dry = self._storage, codec.structure(request.body, bool)
        with self._engine_errors():
            size = await self._calls.run(storage.build_cache if is_dry else storage.empty_cache)
        self._look_soon()
        return Reply(size)

    async def _remove_container(self, item: Item) -> None:
        task_id = TaskId(item.id)
        if any(container.id == task_id for container in ended_containers(self._records())):
            await self._runtime.remove(task_id)
        elif self._runtime.board.look(task_id) is not None:
            raise Conflict(f"the container {item.title} on {self._name} is still needed")

    async def _remove_stored(self, seen: Item) -> None:
        find = self._storage.images if seen.kind is ItemKind.IMAGE else self._storage.volumes
        item = next(
            (item for item in await self._calls.run(find, seen.id) if item.id == seen.id), None
        )
        if item is None:
            return
        what = f"the {item.kind.value} {item.title} on {self._name}"
        if _identity(item) != _identity(seen):
            raise Conflict(f"{what} has changed since it was listed")
        if item.is_cluster_image:
            raise Conflict(f"{what} is removed by the node itself, once nothing needs it")
        ended = {item.id for item in ended_containers(self._records())}
        if others := [holder.name for holder in item.holders if holder.task_id not in ended]:
            raise Conflict(f"{what} is in use by the container {in_words(others)}")
        for holder in item.holders:
            await self._runtime.remove(TaskId(holder.task_id))
        wanted = (record.assignment for record in self._records().values() if record.is_wanted)
        if users := [
            assignment.task.name for assignment in wanted if assignment and _needs(assignment, item)
        ]:
            raise Conflict(f"{what} is in use by {in_words(users)}")
        await self._calls.run(self._storage.remove, item)

    @contextmanager
    def _engine_errors(self) -> Iterator[None]:
        try:
            yield
        except RuntimeFailure as failure:
            raise Unavailable(failure.message) from failure


def ended_containers(records: Records) -> list[Item]:
    """Return the containers that are only kept for their logs.

    A container with unnamed volumes hands them to the slot's next one, so it stays until that runs.
    """
    running = {record.place for record in records.values() if record.runs}
    return [
        Item(kind=ItemKind.CONTAINER, id=record.task_id, names=(record.assignment.task.name,))
        for record in records.values()
        if record.assignment is not None
        and record.status.state.is_terminal
        and (held := record.held) is not None
        and (held.runtime, held.state) == (RuntimeKind.DOCKER, HeldState.EXITED)
        and (not held.has_unnamed_volumes or record.place in running)
    ]


def _identity(item: Item) -> tuple[object, ...]:
    """Return the facts on which the manager has allowed the removal."""
    return item.names, item.is_own, item.slot


def _needs(assignment: Assignment, item: Item) -> bool:
    task, spec = assignment.task, assignment.spec
    if item.kind is ItemKind.IMAGE:
        return bool(images_of(spec) & item.image_keys)
    names = (name_for(source, task.service_name, slot_of(task)) for source in sources_of(spec))
    return any(can_mean(name, item.id) for name in names)
