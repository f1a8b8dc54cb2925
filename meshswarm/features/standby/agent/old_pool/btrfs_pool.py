"""Implement `OldPool` on btrfs. This release creates no such pool.

A group has the folder `sets/ID`, with the subvolumes `live` and `snapshots/NAME/data`. Each is
made in one step, or elsewhere and then renamed; a read-only subvolume moves only with its folder.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from pathlib import Path

from attrs import evolve

from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.agent.volumes.data import translated
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.features.standby.agent.old_pool import btrfs
from meshswarm.features.standby.agent.old_pool.storage import Storage
from meshswarm.features.standby.agent.pools import system
from meshswarm.features.standby.agent.pools.group_volumes import GroupVolumes, names_in
from meshswarm.features.standby.agent.pools.health import LOW_S, PoolHealth
from meshswarm.features.standby.agent.pools.interface import Contents
from meshswarm.features.standby.agent.pools.live_volumes import (
    LIVE_FOLDERS,
    Require,
)
from meshswarm.features.standby.agent.pools.retained import id_of_snapshot, publish, retained_of
from meshswarm.formats.wording import size
from meshswarm.model.volume_group import RETAINED_PREFIX, PoolFacts
from meshswarm.model.volume_group_messages import RetainedData

log = logging.getLogger(__name__)

LOOK_S = 0.5
"""The time between two measurements of free space. No disk fills a file's headroom in that time."""

EMPTY_LOOKS = 60
"""After this many measurements without data, the pool is removed."""

SWEEP_S = 60.0
"""The time between two attempts to finish deletions that were interrupted."""


class BtrfsPool(GroupVolumes):
    """The pool of a node. It exists on the disk only while it has data.

    `on_facts` is called when `facts` have changed.
    """

    def __init__(
        self,
        settings: AgentSettings,
        me: AgentIdentity,
        labels_of: Callable[[str], Mapping[str, str]],
        require: Require,
        on_facts: Callable[[], None],
    ) -> None:
        super().__init__(settings, me, labels_of, require)
        self._on_facts = on_facts
        self._storage = Storage(settings, me, lambda: self._do(self._engine.pid))
        self.root = self._storage.root
        self.keep_compacting = self._storage.keep_compacting
        self.facts = PoolFacts()
        self.health = PoolHealth()
        self._is_open, self._users = asyncio.Event(), 0
        self._storage_lock = asyncio.Lock()
        self._contents: dict[str, Contents] = {}
        self._changes, self._sweep_at_s, self._low_until_s = 0, 0.0, 0.0

    # --- the file system --------------------------------------------------------------------------

    async def obstacle(self) -> str:
        """Return why this host can keep no volume group of release 0.6; "" if it can."""
        return await self._storage.obstacle()

    @asynccontextmanager
    async def used(self) -> AsyncIterator[None]:
        """Keep the pool mounted during the block, if it exists. Translate the block's errors."""
        self._users += 1
        try:
            with translated(self._where):
                if not self._is_open.is_set():
                    await self._open()
                yield
        finally:
            self._users -= 1

    async def _open(self) -> None:
        async with self._storage_lock:
            if await self._storage.exists():
                await self._storage.open()
                self._is_open.set()

    async def run(self) -> None:
        """Keep free space in the pool while it exists, until cancelled."""
        try:
            await self._keep_tending()
        finally:
            try:
                await self._remove()  # a node that has left the cluster never runs again
            except MeshswarmError as error:
                log.warning("%s", error.message)
            self._engine.close()

    async def _keep_tending(self) -> None:
        empty_looks, complaint = 0, ""
        while True:
            try:
                async with self.used():
                    is_empty = self._is_open.is_set() and await self._tend()
                await self._is_open.wait()
                empty_looks, complaint = empty_looks + 1 if is_empty else 0, ""
                if empty_looks >= EMPTY_LOOKS:
                    await self._remove()
            except MeshswarmError as error:
                if complaint != error.message:
                    log.warning("%s", complaint := error.message)
            await asyncio.sleep(LOOK_S if self._is_open.is_set() else 10 * LOOK_S)

    async def _tend(self) -> bool:
        """Grow the pool, and finish interrupted deletions. Return whether it is empty."""
        await self._grow(0)
        is_empty, trash = await self._do(self._survey)
        if trash and self._users == 1 and time.monotonic() > self._sweep_at_s:
            self._sweep_at_s = time.monotonic() + SWEEP_S
            for name in trash:
                if self._users == 1:  # a backup that has begun meanwhile uses its name again
                    await self.discard(self.root / "trash" / name)
        return is_empty

    def _survey(self) -> tuple[bool, list[str]]:
        is_empty = not any(any((self.root / name).iterdir()) for name in ("sets", "asides"))
        return is_empty, names_in(self.root / "trash")

    async def _grow(self, more_bytes: int) -> None:
        storage = self._storage
        async with self._storage_lock:
            await storage.grow(more_bytes)
        self.health.note(storage.free_bytes, storage.low_bytes, is_read_only=storage.is_read_only)
        if storage.free_bytes < storage.low_bytes and not storage.is_read_only:
            self._low_until_s = time.monotonic() + LOW_S
        is_low = time.monotonic() < self._low_until_s
        if is_low != bool(self.facts.low_space):
            low = f"the volume pool in {self.root.parent} fell below {size(storage.low_bytes)} free"
            self.facts = evolve(self.facts, low_space=low if is_low else "")
            self._on_facts()

    async def require_space(self, what: str, more_bytes: int) -> None:
        """Raise unless the bytes fit. Some space is kept for the tasks that write to this pool."""
        await self._grow(more_bytes)
        if self._storage.free_bytes - more_bytes < self._storage.low_bytes // 2:
            raise Conflict(f"there is no space for {what}", hint="see `meshswarm help sick-hosts`")

    async def _remove(self) -> None:
        """Remove the pool if it is empty and unused. Later users find no data."""
        async with self._storage_lock:
            with translated(self._where):
                if self._is_open.is_set() and not self._storage.is_on_device and not self._users:
                    self._is_open.clear()
                    if await self._do(self._survey) == (True, []):
                        await self._storage.remove()
                        self.health.forget()
                        self.facts, self._low_until_s = evolve(self.facts, low_space=""), 0.0
                        self._on_facts()

    async def discard(self, path: Path) -> None:
        """Delete a subvolume or the folder around one, if it exists. It disappears in one step."""
        trash = self.root / "trash" / secrets.token_hex(8)

        def move() -> bool:
            with suppress(FileNotFoundError):
                return bool(path.rename(trash))
            return False

        if await self._do(move):
            await self._destroy(trash)

    async def _destroy(self, path: Path) -> None:
        if await self._do(btrfs.is_subvolume, path):
            await system.run("btrfs", "subvolume", "delete", path)
        elif await self._do(lambda: path.is_dir() and not path.is_symlink()):
            for name in await self._do(names_in, path):
                await self._destroy(path / name)
            await self._do(path.rmdir)
        else:
            await self._do(path.unlink)

    # --- live data --------------------------------------------------------------------------------

    @asynccontextmanager
    async def _changing(self, group_id: str) -> AsyncIterator[Path]:
        """Yield the volume group's folder, and forget its contents afterwards."""
        try:
            async with self.used():
                yield self.root / "sets" / group_id
        finally:
            self._changes += 1
            self._contents.pop(group_id, None)

    async def contents(self, group_id: str) -> Contents:
        """Return the node's data of a volume group."""
        if (found := self._contents.get(group_id)) is None:
            async with self.used():
                changes = self._changes
                found = await self._do(_contents_of, self.root / "sets" / group_id)
            if changes == self._changes and found != Contents():
                self._contents[group_id] = found
        return found

    async def begin(self, group_id: str, epoch: int, base: str | None) -> None:
        """Create the live data, empty or from `base`, which is a snapshot or retained data."""
        async with self._changing(group_id) as folder:
            new = folder / "new"
            await self.discard(new)
            await self._do(lambda: folder.mkdir(exist_ok=True))
            if base and base.startswith(RETAINED_PREFIX):
                new = await self._retained(group_id, base)  # a snapshot would lack its subvolumes
            else:
                making = ("snapshot", self.data_of(group_id, base)) if base else ("create",)
                await system.run("btrfs", "subvolume", *making, new)
            await self._do(_make_live, new, folder, epoch)

    async def _retained(self, group_id: str, base: str) -> Path:
        if not (found := await self.retained(group_id, int(base.removeprefix(RETAINED_PREFIX)))):
            raise Conflict("the retained data is gone", hint="meshswarm backup ls")
        return self.root / "asides" / found.id

    async def retained(self, group_id: str, epoch: int) -> RetainedData | None:
        """Return the retained data of this epoch; None if there is none."""
        async with self.used():
            return await self._do(retained_of, self.root / "asides", group_id, epoch)

    async def retire(self, group_id: str, *, keeps: bool) -> None:
        """End the live data, and remove the engine's volumes that show it."""
        epoch = (await self.contents(group_id)).epoch
        async with self._volume_locks[group_id], self._changing(group_id) as folder:
            names = await self._do(names_in, folder / "live" / "volumes")
            for name in names:
                await self._do(self._volume(group_id, name).hide)
            # No snapshot has the subvolumes that a task has created.
            if names and (keeps or await self._do(btrfs.has_subvolumes, folder / "live")):
                target = self.root / "asides" / f"{group_id}.{epoch}.{time.time_ns() // 1_000_000}"
                await self._do((folder / "live").rename, target)
                await self._do(system.sync, self.root)
            else:
                await self.discard(folder / "live")

    async def check_only_tasks(self, group_id: str) -> None:
        """Raise `Conflict` if a container that is not a task has one of the group's volumes."""
        async with self.used():
            for name in await self._do(names_in, self.root / "sets" / group_id / "live/volumes"):
                await self._do(self._engine.tasks_with, name)

    def _in_place(self) -> AbstractAsyncContextManager[None]:
        return self.used()

    async def _expose(self, group_id: str) -> None:
        await self._open()

    # --- snapshots --------------------------------------------------------------------------------

    def data_of(self, group_id: str, snapshot: str) -> Path:
        """Return the subvolume of a snapshot."""
        return Path(self.root, "sets", group_id, "snapshots", snapshot, "data")

    async def snapshot(self, group_id: str, name: str) -> None:
        """Take a snapshot of the live data, with all writes that were made before the call."""
        data = self.data_of(group_id, name)
        async with self._changing(group_id) as folder:
            await self._check_flat(folder / "live")
            await self._do(lambda: data.parent.mkdir(parents=True, exist_ok=True))
            with self.health.syncing():
                await self._do(system.sync, folder)
            if not await self._do(data.exists):
                await system.run("btrfs", "subvolume", "snapshot", "-r", folder / "live", data)

    async def retain(self, group_id: str, name: str, label: str) -> None:
        """Create retained data from a kept snapshot, unless that was done before."""
        retained = self.root / "asides" / id_of_snapshot(group_id, name)
        data, clone = self.data_of(group_id, name), self.root / "trash" / secrets.token_hex(8)
        async with self.used():
            if not await self._do(retained.exists):
                await system.run("btrfs", "subvolume", "snapshot", data, clone)
                await self._do(publish, clone, retained, label)

    async def clone(self, source: Path, target: Path) -> None:
        """Let `target` be a writable snapshot of `source`, unless it exists."""
        async with self.used():
            if not await self._do(target.exists):
                await system.run("btrfs", "subvolume", "snapshot", source, target)

    @asynccontextmanager
    async def frozen(self, group_id: str) -> AsyncIterator[Path]:
        """Yield the folder of the group's volumes in a new snapshot, which ends with the block."""
        live = self.root / "sets" / group_id / "live"
        async with self.held_still(live, f"backup-{group_id}") as copy:
            yield copy / "volumes"

    @asynccontextmanager
    async def held_still(self, subvolume: Path, name: str = "") -> AsyncIterator[Path]:
        """Yield a new snapshot of a subvolume, which ends with the block.

        The snapshot lies in the trash, so that it is swept away if this process dies.
        """
        folder = self.root / "trash" / (name or secrets.token_hex(8))
        async with self.used():
            await self.discard(folder)
            await self._check_flat(subvolume)
            await self._do(folder.mkdir)
            try:
                await self._do(system.sync, subvolume)
                await system.run("btrfs", "subvolume", "snapshot", "-r", subvolume, folder / "data")
                yield folder / "data"
            finally:
                await self.discard(folder)

    async def _check_flat(self, live: Path) -> None:
        if await self._do(btrfs.has_subvolumes, live):
            raise Conflict(
                "a volume contains btrfs subvolumes, which no copy would have",
                hint=f"replace them by folders; `btrfs subvolume list -o {live}` there",
            )

    async def delete(self, group_id: str, snapshots: Collection[str]) -> None:
        """Delete these snapshots, and the volume group's folder if it has no other data."""
        async with self._changing(group_id) as folder:
            for name in snapshots:
                await self.discard(folder / "snapshots" / name)
            if await self._do(_contents_of, folder) == Contents():
                await self.discard(folder)
                self._volume_locks.pop(group_id, None)


def _contents_of(folder: Path) -> Contents:
    kept, epoch = folder / "snapshots", folder / "live" / "epoch"
    return Contents(
        epoch=int(epoch.read_text()) if epoch.parent.exists() else None,
        snapshots=frozenset(name for name in names_in(kept) if (kept / name / "data").exists()),
    )


def _make_live(new: Path, folder: Path, epoch: int) -> None:
    for name in LIVE_FOLDERS:
        (new / name).mkdir(exist_ok=True)
    (new / "epoch").write_text(str(epoch))
    system.sync(new)
    new.rename(folder / "live")
    system.sync(folder)
