"""Keep the node's description current about low disks, and serve the engine's inventory."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import cast

from attrs import evolve

from meshswarm.agent.disk_space import DiskSpace, UseSurvey
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.agent.settings import AgentIdentity
from meshswarm.agent.task_record import Records
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call, serve_stream
from meshswarm.model.disk_use import BUILD_CACHE_METHOD, LIST_METHOD, REMOVE_METHOD, images_of
from meshswarm.model.node import NodeDescription
from meshswarm.model.node_condition import ConditionKind, NodeCondition
lazy from meshswarm.agent.runtimes.docker.containers.spec import own_labels
lazy from meshswarm.agent.runtimes.docker.runtime import DockerRuntime
lazy from meshswarm.features.disks.agent.inventory import EngineStorage, Inventory

log = logging.getLogger(__name__)

LOOK_S = 3.0
"""How long a description waits for the disks and the engine. Then it repeats the last result."""

PAUSE_S = 1.0
"""The least time between two measurements out of turn."""

MAX_IMAGES = 500
"""How many names and digests of images a low node reports. Those of its tasks come first."""

FAULT_LOOK_S, FAULT_LOOKS = 2.0, 3
"""After this many checks in a row, a full, read-only or silent disk makes a node unhealthy."""


class DiskWatch:
    """Measures the disks for each description of the node, and after events that concern them."""

    def __init__(
        self, space: DiskSpace, records: Callable[[], Records], describe_again: Callable[[], None]
    ) -> None:
        self._space, self._records, self._describe_again = space, records, describe_again
        self._storage: EngineStorage | None = None
        self._knows_root = False
        self._calls = Calls("docker-disks", 1)
        self._images: tuple[str, ...] = ()
        self._low = ""
        self.condition: NodeCondition | None = None
        self.use = UseSurvey(lambda: self._low, self._measure_use, describe_again)

    def _measure_use(self) -> dict[str, int]:
        return self._space.use(self._storage.totals if self._storage else dict)

    def serve(self, endpoint: Endpoint, runtime: Runtime, host: str, me: AgentIdentity) -> None:
        """Watch the disk of the Docker runtime too, and answer requests about its storage."""
        cast("DockerRuntime", runtime).guard_pulls(self._space.require, self._space.sync_images)
        storage = self._storage = EngineStorage(host, own_labels(me.cluster_id, me.node_id))
        inventory = Inventory(storage, runtime, self._records, me.name, self._space.outdated.set)
        serve_stream(endpoint, LIST_METHOD, inventory.listed)
        serve_call(endpoint, REMOVE_METHOD, inventory.remove)
        serve_call(endpoint, BUILD_CACHE_METHOD, inventory.empty_build_cache)

    async def run(self) -> None:
        """Report changes that are noticed between two descriptions, until cancelled."""
        try:
            while True:
                await self._space.outdated.wait()
                self._space.outdated.clear()
                before = self._low, self._images
                await self._look(asks_engine=True)
                if before != (self._low, self._images):
                    self._describe_again()
                await asyncio.sleep(PAUSE_S)
        finally:
            if self._storage is not None:
                self._storage.close()

    async def keep_examining(self) -> None:
        """Keep `condition` current, until cancelled."""
        looks = 0
        while True:
            await asyncio.sleep(FAULT_LOOK_S)
            try:
                async with asyncio.timeout(LOOK_S):
                    fault = await self._space.fault()
            except TimeoutError:
                fault = "its disk does not answer"
            looks = looks + 1 if fault else 0
            self.condition = (
                NodeCondition(ConditionKind.DISK, fault) if looks >= FAULT_LOOKS else None
            )
            if self._space.low != self._low:
                self._space.outdated.set()

    async def described(self, facts: NodeDescription) -> NodeDescription:
        """Return the description with the state of the disks."""
        if not facts.engine_version:
            self._knows_root = False  # the engine may return with another folder
        await self._look(asks_engine=bool(facts.engine_version))
        return evolve(facts, low_disk=self._low, images=self._images, disk_use=self.use.found)

    async def _look(self, *, asks_engine: bool) -> None:
        storage, space = self._storage if asks_engine else None, self._space
        # An engine that does not answer is reported by the description's `runtimes`.
        with suppress(TimeoutError, RuntimeFailure):
            async with asyncio.timeout(LOOK_S):
                if storage is not None and not self._knows_root:
                    space.engine_root = await self._calls.run(storage.root)
                    space.image_root = await self._calls.run(storage.image_root)
                    self._knows_root = True
                await space.look()
                if storage is not None and space.low:
                    self._images = self._images or tuple(self._used()[:MAX_IMAGES])
                    found = await self._calls.run(storage.image_names)
                    keys = (key for item in found for key in sorted(item.image_keys))
                    first = list(dict.fromkeys((*self._used(), *keys)))[:MAX_IMAGES]
                    self._images = tuple(sorted(first))
        if space.low != self._low:
            log.warning("disk space: %s", space.low or "enough is free again")
        self._low, self._images = space.low, self._images if space.low else ()

    def _used(self) -> list[str]:
        """Return the images of the tasks that have a container here."""
        made = (record.assignment for record in self._records().values() if record.held is not None)
        return sorted(
            {key for assignment in made if assignment for key in images_of(assignment.spec)}
        )
