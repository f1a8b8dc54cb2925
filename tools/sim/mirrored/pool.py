"""Implement `Mirrors` with the simulated mirror process, as `MirrorPool` does with the real one."""

import asyncio
import inspect
import random
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any

from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.standby.agent.mirror.messages import GroupReport, VolumeState
from meshswarm.features.standby.agent.mirrored.mirror_pool import UNMOUNT_S
from meshswarm.features.standby.mirror.frames import image_name, snapshots_in
from meshswarm.features.standby.mirror.interface import IMAGE, NotPrimary, Roles
from meshswarm.forecast.clock import EventLoop, settle
from meshswarm.model.node_condition import ConditionKind, NodeCondition
from meshswarm.model.volume_group import KeptSnapshot
from meshswarm.model.volume_group_messages import RetainedData
from tools.sim.mirror.disk import SimImage
from tools.sim.mirrored.journal import IMAGE_BYTES
from tools.sim.mirrored.process import LiveMount, MirroredHost, SimGroup
from tools.sim.standby.storage import SimVolumes

REQUEST_MS = 8
"""The longest time that a request needs to reach the mirror process."""

FILL_MS, QUICK_FILL_MS = 2_500, 500
"""The longest time in which a conversion copies half of the data, or half of a difference."""


class SimMirrors(SimVolumes):
    """The `Mirrors` and `Filler` of a node's process. A request goes on if that process ends."""

    def __init__(self, owner: MirroredHost, loop: EventLoop, rng: random.Random) -> None:
        super().__init__(owner.host.storage, loop, rng, owner.host.in_use)
        self._owner = owner
        self.on_change: Callable[[str], None] = lambda group_id: None
        self._reports = {group_id: group.report for group_id, group in owner.groups.items()}
        self._told: dict[str, Roles] = {}
        owner.on_report = self._hear

    def condition(self) -> NodeCondition | None:
        """Return the node's condition if the disk has ended its time as a primary."""
        has_failed = any(report.mirror.has_failed for report in self._reports.values())
        return NodeCondition(ConditionKind.BROKEN_POOL, "its pool fails") if has_failed else None

    def _hear(self, group_id: str, report: GroupReport | None) -> None:
        self._loop.after(1, partial(self._note, group_id, report))

    def _note(self, group_id: str, report: GroupReport | None) -> None:
        before = self._reports.pop(group_id, None)
        if report is None:
            self._told.pop(group_id, None)
        else:
            self._reports[group_id] = report
        if report != before:
            self.on_change(group_id)

    async def _ask(self, group_id: str, request: Callable[[SimGroup], object]) -> Any:
        """Let the mirror process do something with a group. Return the result of that."""
        await self._loop.sleep(self._rng.randrange(REQUEST_MS))
        owner, answer = self._owner, self._loop.create_future()
        process = owner.start()

        def reply(outcome: object) -> None:
            process.exit_callbacks.pop(broken, None)
            self._loop.after(1, partial(settle, answer, outcome))

        async def serve() -> None:
            group = owner.open(group_id)
            try:
                outcome = request(group)
                outcome = await outcome if inspect.isawaitable(outcome) else outcome
            except MeshswarmError as error:
                outcome = error
            except NotPrimary as error:
                outcome = Conflict(str(error))
            except OSError as error:
                outcome = Unavailable(f"the mirror process failed: {error}")
            if (present := owner.groups.get(group_id)) is not None:
                self._hear(group_id, present.publish())
            reply(outcome)

        broken = partial(reply, Unavailable("the mirror process has ended"))
        process.exit_callbacks[broken] = None
        process.spawn(serve())
        return await answer

    # --- roles ------------------------------------------------------------------------------------

    def report(self, group_id: str) -> GroupReport | None:
        """Return the last report on the group."""
        return self._reports.get(group_id)

    async def look(self, group_id: str) -> GroupReport:
        """Return the group's present state."""
        report: GroupReport = await self._ask(group_id, SimGroup.publish)
        return report

    async def tell(self, group_id: str, roles: Roles) -> GroupReport:
        """Pass on the log's word."""

        def tell(group: SimGroup) -> GroupReport:
            group.core.tell(roles)
            return group.publish()

        if self._told.get(group_id) == roles and group_id in self._reports:
            return self._reports[group_id]
        report: GroupReport = await self._ask(group_id, tell)
        self._told[group_id] = roles
        return report

    async def create(self, group_id: str) -> None:
        """Create an empty image, unless the node has a copy."""
        await self._ask(group_id, _create)

    async def revert(self, group_id: str, source: int | RetainedData) -> None:
        """Replace the image by a snapshot or by retained data."""

        def revert(group: SimGroup) -> None:
            if isinstance(source, int):
                image = group.store.images[image_name(source)]
            else:
                image = self._owner.retained[group_id, source.epoch]
            group.store.images[IMAGE] = SimImage(image.size, image.sectors)
            _create(group)

        await self.close(group_id)
        await self._work()
        await self._ask(group_id, revert)

    async def close(self, group_id: str, *, deletes: bool = False) -> None:
        """End the node's role in the group."""

        def close(group: SimGroup) -> None:
            with suppress(OSError):  # the next start compares all data
                group.core.stop()
            self._owner.remove(group_id)
            if deletes:
                del self._owner.stores[group_id]

        await self._ask(group_id, close)

    # --- live data --------------------------------------------------------------------------------

    async def mount(self, group_id: str) -> None:
        """Mount the primary's image."""
        await self._ask(group_id, SimGroup.mount_image)

    async def sync(self, group_id: str) -> None:
        """Return once the synchronous standbys have all that was written to the live data."""
        await self._ask(group_id, lambda group: group.mount and group.mount.sync())

    async def unmount(self, group_id: str) -> None:
        """Unmount the live data within seconds."""

        def cut_off(group: SimGroup) -> None:
            if group.mount is not None:
                group.mount.fail()
            group.mount = None

        if (await self.look(group_id)).volume is not VolumeState.UNMOUNTED:
            with suppress(Unavailable, TimeoutError):  # the next mount replays the journal
                async with asyncio.timeout(UNMOUNT_S):
                    await self.sync(group_id)
            await self._ask(group_id, cut_off)

    def _mounted(self, group_id: str) -> LiveMount:
        group = self._owner.groups.get(group_id)
        if group is None or group.mount is None or group.mount.has_failed:
            raise Unavailable("there is no live data")
        return group.mount

    async def attach(self, group_id: str, volume: str, *, adopts: bool, must_exist: bool) -> None:
        """Let the volume show live data. Plain data goes only once its copy is durable."""
        await self._work()
        storage, mount = self._storage, self._mounted(group_id)
        if volume in storage.plain:
            if not adopts:
                raise Conflict(f"the engine has a volume {volume}")
            self._refuse_used([volume])
            mount.data[volume] = storage.plain[volume]
        if must_exist and volume not in mount.data:
            raise Conflict(f"the volume {volume} is gone")
        if adopts:
            mount.data.setdefault(volume, ())
            await self._ask(group_id, lambda _: mount.sync())
            storage.plain.pop(volume, None)
        storage.shown[volume] = group_id

    async def release(self, group_id: str, volume: str, *, keeps: bool) -> None:
        """Take the volume out of the live data."""
        await self._work()
        if group_id in self._owner.stores and volume in (mount := self._mounted(group_id)).data:
            if keeps or self._storage.shown.get(volume) == group_id:
                self._refuse_used([volume])
            await self.hide(group_id, volume)
            writes = mount.data.pop(volume)
            if keeps:
                self._storage.plain[volume] = writes
            await self._ask(group_id, lambda _: mount.sync())

    async def hide_all(self, group_id: str) -> None:
        """Remove the engine's volumes that point at the live data."""
        names = [name for name, shown in self._storage.shown.items() if shown == group_id]
        self._refuse_used(names)
        for name in names:
            await self.hide(group_id, name)

    # --- conversions ------------------------------------------------------------------------------

    async def fill(self, group_id: str, snapshot: str | None, *, is_quick: bool = False) -> None:
        """Make the image equal to data of the old pool. It is wrong for a while before."""
        storage = self._storage
        if snapshot is None and group_id in storage.live:
            data = dict(storage.live[group_id].data)
        elif snapshot in storage.snapshots.get(group_id, {}):
            data = dict(storage.snapshots[group_id][snapshot])
        else:
            raise Unavailable("the old pool lacks that data")
        await self.mount(group_id)
        mount = self._mounted(group_id)
        for state in ({name: writes[: len(writes) // 2] for name, writes in data.items()}, data):
            await self._loop.sleep(self._rng.randrange(QUICK_FILL_MS if is_quick else FILL_MS))
            await self._work()
            mount.data = state
            await self._ask(group_id, lambda _: mount.sync())

    async def forget(self, group_id: str) -> None:
        """Delete nothing, since `fill` keeps no copy."""

    # --- snapshots and retained data --------------------------------------------------------------

    async def snapshot(self, group_id: str) -> int:
        """Take a snapshot on the primary and its synchronous standbys, and return its id."""

        async def snapshot(group: SimGroup) -> str:
            if group.mount is not None:
                await group.mount.sync()
            name, is_durable = group.core.snapshot(), asyncio.get_running_loop().create_future()
            group.flush(partial(settle, is_durable))
            if not await is_durable:
                raise Conflict("this node is no longer the primary")
            return name

        return snapshots_in([await self._ask(group_id, snapshot)])[0]

    async def snapshots(self, group_id: str) -> Collection[int]:
        """Return the ids of this node's snapshots."""
        return snapshots_in(await self._ask(group_id, lambda group: group.core.snapshots()))

    async def delete_snapshot(self, group_id: str, snapshot: int) -> None:
        """Delete a snapshot on the primary and its standbys."""
        await self._ask(group_id, lambda group: group.core.delete_snapshot(image_name(snapshot)))

    async def retained(self, group_id: str, epoch: int) -> RetainedData | None:
        """Return the retained data of this epoch; None if there is none."""
        found = RetainedData(id="", group_id=group_id, epoch=epoch, volumes=(), at_ms=0)
        return found if (group_id, epoch) in self._owner.retained else None

    async def retain_image(self, group_id: str, epoch: int) -> None:
        """Create retained data from the image, unless the node retains data of this epoch."""
        await self._retain(group_id, IMAGE, epoch)

    async def retain_snapshot(self, group_id: str, snapshot: KeptSnapshot) -> None:
        """Create retained data from a snapshot, unless that was done before."""
        await self._retain(group_id, image_name(snapshot.position), snapshot.name)

    async def _retain(self, group_id: str, name: str, key: int | str) -> None:
        if (group_id, key) not in self._owner.retained:
            await self._work()
            if (image := self._owner.stores[group_id].images.get(name)) is None:
                raise Unavailable(f"there is no {name}")
            self._owner.retained[group_id, key] = SimImage(image.size, image.sectors)

    async def discard_retained(self, retained: RetainedData) -> None:
        """Delete retained data."""
        await self._work()
        del self._owner.retained[retained.group_id, retained.epoch]


def _create(group: SimGroup) -> None:
    if not group.core.status().data_epoch:
        group.core.create(IMAGE_BYTES)
