"""Replace a node's volume pool. The content of a volume is the list of its writes."""

import random
from collections.abc import Callable, Collection

from attrs import Factory, define

from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.standby.agent.pools.interface import Contents
from meshswarm.forecast.clock import EventLoop
from meshswarm.model.volume_group import RETAINED_PREFIX, PoolFacts
from meshswarm.model.volume_group_messages import RetainedData

History = tuple[int, ...]
"""The writes to a volume, each as the true time at which it was made."""

Data = dict[str, History]
"""The content of some volumes, by their names."""

CALL_MS, SLOW_MS = 40, 3_000
"""The longest duration of a change: usually, and in a slow pool."""

FAILING_SHARE = 0.5
"""The share of the changes that a failing pool refuses."""

POOL = PoolFacts(mirror_obstacle="")
NO_POOL = PoolFacts(**dict.fromkeys(("obstacle", "stream_obstacle", "mirror_obstacle"), "no root"))


@define(eq=False)
class Live:
    """The data of a volume group to which tasks write."""

    epoch: int
    data: Data
    group_id: str = ""
    durable: dict[str, int] = Factory(dict)
    """How many writes to each volume survive a power cut."""

    def sync(self) -> None:
        """Make all writes durable."""
        self.durable = {name: len(writes) for name, writes in self.data.items()}


@define(eq=False)
class Storage:
    """The volumes and the pool of one host. They outlive its node and its boots."""

    facts: PoolFacts = POOL
    plain: Data = Factory(dict)
    """The volumes that the engine keeps itself."""
    shown: dict[str, str] = Factory(dict)
    """The volume group of each volume that shows live data."""
    live: dict[str, Live] = Factory(dict)
    snapshots: dict[str, dict[str, Data]] = Factory(dict)
    retained_data: list[Live] = Factory(list)
    retained: dict[tuple[str, str], Data] = Factory(dict)
    """The former kept snapshots, by their volume groups and names."""
    is_slow: bool = False
    is_failing: bool = False
    is_broken: bool = False
    """Whether the pool refuses every change. Its tasks write on, which is the worst case."""

    @property
    def has_pool(self) -> bool:
        """Whether the host can keep volume groups."""
        return not self.facts.mirror_obstacle

    def old_data_of(self, volume: str) -> Live | None:
        """Return the live data that the volume shows, unless that lies in an image."""
        return self.live.get(self.shown.get(volume, ""))

    def base_of(self, group_id: str, name: str) -> Data | None:
        """Return a snapshot or retained data, by the name that an epoch's base has."""
        retained = {
            f"{RETAINED_PREFIX}{live.epoch}": live.data
            for live in self.retained_data
            if live.group_id == group_id
        }
        return (self.snapshots.get(group_id, {}) | retained).get(name)

    def place_of(self, volume: str) -> Data:
        """Return the data that a task changes by writing to this volume."""
        return self.live[self.shown[volume]].data if volume in self.shown else self.plain

    def lose_power(self, rng: random.Random) -> None:
        """Lose some of the writes to live data that are not durable."""
        for live in self.live.values():
            for name, writes in live.data.items():
                live.data[name] = writes[: rng.randint(live.durable.get(name, 0), len(writes))]
            live.sync()


class SimVolumes:
    """The engine's side of a pool. `in_use` returns the volumes that running containers mount."""

    def __init__(
        self, storage: Storage, loop: EventLoop, rng: random.Random, in_use: Callable[[], set[str]]
    ) -> None:
        self._storage, self._loop, self._rng, self._in_use = storage, loop, rng, in_use

    @property
    def facts(self) -> PoolFacts:
        """Return the state of the pool."""
        return self._storage.facts

    async def _work(self) -> None:
        """Take some time, and fail if the pool is meant to. A change takes effect afterwards."""
        await self._loop.sleep(self._rng.randrange(SLOW_MS if self._storage.is_slow else CALL_MS))
        fails = self._storage.is_failing and self._rng.random() < FAILING_SHARE
        if fails or self._storage.is_broken:
            raise Unavailable("the pool fails")

    def _refuse_used(self, volumes: Collection[str]) -> None:
        if used := self._in_use().intersection(volumes):
            raise Unavailable(f"a container uses {min(used)}")

    async def hide(self, group_id: str, volume: str) -> None:
        """Remove the engine's volume if it points at the live folder, even a missing one."""
        if self._storage.shown.get(volume) == group_id:
            del self._storage.shown[volume]

    async def check_absent(self, group_id: str, volumes: Collection[str]) -> None:
        """Raise `Conflict` if the engine has other data under one of these names."""
        for name in volumes:
            if name in self._storage.plain or self._storage.shown.get(name, group_id) != group_id:
                raise Conflict(f"the engine has a volume {name}")

    async def check_unused(self, volumes: Collection[str]) -> None:
        """Raise `Unavailable` if a running container mounts one of these volumes."""
        await self._work()
        self._refuse_used(volumes)


class SimPool(SimVolumes):
    """The `OldPool` of one process."""

    def _snapshots(self, group_id: str) -> dict[str, Data]:
        return self._storage.snapshots.setdefault(group_id, {})

    def _snapshot(self, group_id: str, name: str | None) -> Data:
        data = {} if name is None else self._storage.base_of(group_id, name)
        if data is None:
            raise Unavailable(f"there is no snapshot {name}")
        return dict(data)

    def _live(self, group_id: str) -> Live:
        if group_id not in self._storage.live:
            raise Unavailable("there is no live data")
        return self._storage.live[group_id]

    async def contents(self, group_id: str) -> Contents:
        """Return the host's data of a volume group."""
        live, names = self._storage.live.get(group_id), frozenset(self._snapshots(group_id))
        return Contents(epoch=live.epoch if live else None, snapshots=names)

    async def begin(self, group_id: str, epoch: int, base: str | None) -> None:
        """Create the live data."""
        await self._work()
        assert group_id not in self._storage.live, "live data is never replaced"
        self._storage.live[group_id] = Live(epoch, self._snapshot(group_id, base), group_id)
        self._storage.live[group_id].sync()

    async def retire(self, group_id: str, *, keeps: bool) -> None:
        """End the live data."""
        await self._work()
        storage = self._storage
        self._refuse_used([name for name, shown in storage.shown.items() if shown == group_id])
        storage.shown = {name: shown for name, shown in storage.shown.items() if shown != group_id}
        if (live := storage.live.pop(group_id, None)) is not None and keeps:
            storage.retained_data.append(live)

    async def retained(self, group_id: str, epoch: int) -> RetainedData | None:
        """Return the data of this epoch that is retained, without the time of its last write."""
        is_kept = any(
            (old.group_id, old.epoch) == (group_id, epoch) for old in self._storage.retained_data
        )
        return (
            RetainedData(id="", group_id=group_id, epoch=epoch, volumes=(), at_ms=0)
            if is_kept
            else None
        )

    async def attach(self, group_id: str, volume: str, *, adopts: bool, must_exist: bool) -> None:
        """Let the volume show live data."""
        await self._work()
        storage, live = self._storage, self._live(group_id)
        if volume in storage.plain:
            if not adopts:
                raise Conflict(f"the engine has a volume {volume}")
            self._refuse_used([volume])
            live.data[volume] = storage.plain.pop(volume)
            live.sync()
        if must_exist and volume not in live.data:
            raise Conflict(f"the volume {volume} is gone")
        live.data.setdefault(volume, ())
        storage.shown[volume] = group_id

    async def release(self, group_id: str, volume: str, *, keeps: bool) -> None:
        """Take the volume out of the live data."""
        await self._work()
        if (live := self._storage.live.get(group_id)) is not None and volume in live.data:
            if keeps or self._storage.shown.get(volume) == group_id:
                self._refuse_used([volume])
            await self.hide(group_id, volume)
            writes = live.data.pop(volume)
            if keeps:
                self._storage.plain[volume] = writes

    async def snapshot(self, group_id: str, name: str) -> None:
        """Take a snapshot, which makes the live data durable."""
        await self._work()
        live = self._live(group_id)
        assert name not in self._snapshots(group_id), f"the snapshot {name} is taken twice"
        live.sync()
        self._snapshots(group_id)[name] = dict(live.data)

    async def retain(self, group_id: str, name: str, label: str) -> None:
        """Create retained data from a kept snapshot."""
        await self._work()
        self._storage.retained[group_id, name] = self._snapshot(group_id, name)

    async def delete(self, group_id: str, snapshots: Collection[str]) -> None:
        """Delete these snapshots."""
        await self._work()
        for name in snapshots:
            self._snapshots(group_id).pop(name, None)
