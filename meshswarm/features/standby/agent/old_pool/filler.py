"""Implement `Filler`, and bring a node's retained data from the old pool into the new one."""

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from meshswarm.agent.network.programs import find
from meshswarm.agent.volumes.folders import size_of
from meshswarm.errors import Conflict
from meshswarm.features.standby.agent.mirrored.mirror_pool import MirrorPool
from meshswarm.features.standby.agent.old_pool.btrfs_pool import BtrfsPool
from meshswarm.features.standby.agent.old_pool.conversions import alone
from meshswarm.features.standby.agent.pools import system
from meshswarm.features.standby.agent.pools.retained import retained_in
from meshswarm.formats import codec
from meshswarm.formats.wording import size
from meshswarm.ids import NodeId
from meshswarm.mesh.requests import Chunk, Request
from meshswarm.pacing.waiting import wait_at_most

PROGRAM = "meshswarm.features.standby.agent.old_pool.trees"

WATCH_S = 0.5
"""The time between two looks at the free space during a copy."""

FOR_RETAINED = "converting"
"""The id of the image through which retained data passes."""


class ImageFiller:
    """Copies from a node's old pool into its pool of images."""

    def __init__(self, me: NodeId, pool: BtrfsPool, mirrors: MirrorPool) -> None:
        self._me, self._pool, self._mirrors = me, pool, mirrors
        self._copied: dict[str, tuple[Path, AsyncExitStack]] = {}
        """For each image, the tree that it equals, and what keeps that tree in place."""
        self._retained_turn = asyncio.Lock()

    async def fill(self, group_id: str, snapshot: str | None, *, is_quick: bool = False) -> None:
        """Make the image equal to a snapshot, or else to the live data, durably. Compare them."""
        await self._pool.check_only_tasks(group_id)
        source = self._pool.root / "sets" / group_id / "live"
        if snapshot is not None:
            source = self._pool.data_of(group_id, snapshot)
        await self._fill(group_id, source, is_quick=is_quick)

    async def _fill(self, image: str, source: Path, *, is_quick: bool = False) -> None:
        if not find("rsync"):
            raise Conflict("a program is missing", hint="install rsync on that host")
        async with self._former(image) as previous, AsyncExitStack() as holding:
            tree = await holding.enter_async_context(self._pool.held_still(source))
            target = await self._mirrors.mount_apart(image)
            if previous is None:
                sizes = [await asyncio.to_thread(size_of, folder) for folder in (tree, target)]
                what = f"a copy of {size(sizes[0])} in the new volume pool"
                await self._mirrors.require_space(what, sizes[0] - sizes[1])
            options = ("--previous", previous) if previous else ()
            await self._run(tree, target, *options, *["--quick"] * is_quick)
            await self._mirrors.sync(image)
            self._copied[image] = tree, holding.pop_all()

    @asynccontextmanager
    async def _former(self, image: str) -> AsyncIterator[Path | None]:
        """Yield the tree that the image equals, if one is known. The block ends that knowledge."""
        tree, holding = self._copied.pop(image, (None, AsyncExitStack()))
        async with holding:
            yield tree

    async def _run(self, *arguments: object) -> None:
        """Run the program. End it before it fills the disk on which the tasks' pool grows."""
        async with system.running(sys.executable, "-P", "-m", PROGRAM, *arguments) as process:
            while process.returncode is None:
                await self._mirrors.require_space("the copy in the new volume pool", 0)
                await wait_at_most(WATCH_S, process.wait())

    async def forget(self, group_id: str) -> None:
        """Delete the old pool's copy of the data that the last `fill` has copied."""
        if copied := self._copied.pop(group_id, None):
            await copied[1].aclose()

    async def convert_retained(self, request: Request) -> AsyncIterator[Chunk]:
        """Bring retained data into the new pool. Yield the id of each part once it is there."""
        staying = codec.structure(request.body, list[str])
        async with self._retained_turn, self._pool.used():
            folder = self._pool.root / "asides"
            found = await asyncio.to_thread(retained_in, folder)
            parts = [part for part in found if part.group_id not in staying]
            failures = []
            try:
                for part in sorted(parts, key=lambda part: (part.group_id, part.at_ms)):
                    try:
                        await self._convert_part(folder / part.id)
                    except Conflict as error:
                        failures.append(error)
                    else:
                        yield Chunk(part.id)
            finally:
                await self.forget(FOR_RETAINED)
                await self._mirrors.close(FOR_RETAINED, deletes=True)
        if failures:
            raise failures[0]

    async def _convert_part(self, folder: Path) -> None:
        await self._mirrors.create(FOR_RETAINED)
        await self._mirrors.tell(FOR_RETAINED, alone(self._me, 1))
        await self._fill(FOR_RETAINED, folder)
        await self._mirrors.retain_as(FOR_RETAINED, folder.name)
        await self._pool.discard(folder)
