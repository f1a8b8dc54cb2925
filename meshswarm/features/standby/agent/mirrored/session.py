"""Keep a node's mirror process running while its pool has data, and follow the reports."""

import asyncio
import logging
import shutil
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from meshswarm.errors import MeshswarmError
from meshswarm.features.standby.agent.mirror.client import MirrorClient
from meshswarm.features.standby.agent.mirror.messages import MirrorReport, PoolLimits

log = logging.getLogger(__name__)

EMPTY_S = 30.0
"""After this time without data, the pool is removed."""

AGAIN_S = 5.0
"""The pause after the process has failed to start."""


class MirrorSession:
    """The life of the mirror process whose pool is in `root`. The process outlives the node."""

    def __init__(self, client: MirrorClient, root: Path, limits: Callable[[], PoolLimits]) -> None:
        self._client, self._root, self._limits = client, root, limits
        self.on_report: Callable[[MirrorReport | None], None] = lambda report: None
        """Gets each report, and None once the process has ended."""
        self.on_start: Callable[[], Awaitable[None]] | None = None
        """Is awaited when this node first has contact with a process."""
        self.on_failure: Callable[[], None] = lambda: None
        """Is called when the process does not start although the pool exists."""
        self._is_running, self._changing = asyncio.Event(), asyncio.Lock()
        self._users, self._used_s = 0, time.monotonic()

    async def exists(self) -> bool:
        """Return whether the pool was created."""
        return self._is_running.is_set() or await asyncio.to_thread(self._root.exists)

    @asynccontextmanager
    async def used(self) -> AsyncIterator[MirrorClient]:
        """Create the pool and start the process if they are missing. Keep both for the block."""
        self._users += 1
        try:
            if not self._is_running.is_set():
                await self._start()
            yield self._client
        finally:
            self._users -= 1

    async def _start(self) -> None:
        async with self._changing:
            if self._is_running.is_set():
                return
            await asyncio.to_thread(self._root.parent.mkdir, 0o700, parents=True, exist_ok=True)
            await self._client.start(await asyncio.to_thread(self._limits))
            if self.on_start is not None:
                await self.on_start()
            self._used_s = time.monotonic()
            self._is_running.set()

    async def run(self) -> None:
        """Watch the process, start it again after its end, and remove an empty pool."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._keep_watching(), name="mirror process")
                while await self._is_running.wait():
                    await asyncio.sleep(EMPTY_S / 3)
                    if time.monotonic() > self._used_s + EMPTY_S:
                        await self._remove_if_empty()
        finally:
            await self._remove_if_empty()  # a node that has left the cluster never runs again

    async def _keep_watching(self) -> None:
        while True:
            try:
                if await self.exists():
                    await self._start()
            except (MeshswarmError, OSError) as error:
                log.warning("%s", error)
                self.on_failure()
                await asyncio.sleep(AGAIN_S)
                continue
            await self._is_running.wait()
            reason = await self._client.watch(note=self._note)
            async with self._changing:
                if self._is_running.is_set() and not self._client.process:
                    log.warning("%s, so the tasks with mirrored volumes restart", reason)
                    self._is_running.clear()
                self.on_report(None)

    def _note(self, report: MirrorReport) -> None:
        if not report.is_empty:
            self._used_s = time.monotonic()
        self.on_report(report)

    async def _remove_if_empty(self) -> None:
        """Remove the pool if it is empty and unused. Later users wait, and create it again."""
        async with self._changing:
            if self._users or not self._is_running.is_set():
                return
            self._is_running.clear()
            try:
                async with asyncio.timeout(AGAIN_S):
                    is_empty = (await self._client.report()).is_empty
                if is_empty:
                    await self._client.stop()
                    await asyncio.to_thread(shutil.rmtree, self._root.parent)
            except (MeshswarmError, OSError) as error:
                log.warning("cannot remove the empty volume pool: %s", error)
            finally:
                if self._client.process:
                    self._is_running.set()
