"""Replace a node's PostgreSQL. The WAL is the list of writes, and a position is a length of it.

As in PostgreSQL, a new setting reaches the senders first, and those who commit later.
"""

import random
from collections.abc import Collection, Mapping

from attrs import Factory, define, evolve

from meshswarm.errors import Corrupt, Unavailable
from meshswarm.features.standby.agent.streams.servers import copy_name
from meshswarm.features.standby.synchrony import Link, Sight, Waiting, link_name
from meshswarm.forecast.clock import EventLoop
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.postgres import Mark, Server, Source
from meshswarm.model.registry import NeededImage
from meshswarm.model.task import Task
from meshswarm.model.volume_group import VolumeGroup
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.storage import Data, History, Live, SimPool

VOLUME = "data"

SERVER = Server(image=NeededImage(image="db"), folder=".", uid=999, gid=999, system=1)

SENDERS_MS, COMMITS_MS = 500, 3_000
"""The longest time until a setting reaches the senders, and from then until commits wait."""

COPY_MS = 4_000


@define(eq=False)
class Running:
    """The server of one task."""

    task_id: TaskId
    live: Live
    names: tuple[str, ...]
    """The standbys for which the senders wait."""
    waits: bool
    """Whether commits ask the senders at all."""
    links: dict[str, Link] = Factory(dict)
    settled_ms: int = 0


@define(eq=False)
class Following:
    """The server on a copy."""

    group_id: str
    name: str
    task_id: TaskId | None


@define(eq=False)
class Postgres:
    """The state of PostgreSQL on a host. It outlives the node's process."""

    host: StandbyHost
    waiting: dict[Live, Waiting] = Factory(dict)
    forks: dict[Live, int] = Factory(dict)
    """The position at which each live data began."""
    running: Running | None = None
    following: dict[str, Following] = Factory(dict)
    is_damaged: bool = False
    """Whether its copy can no longer follow."""

    def server(self) -> Running | None:
        """Return the server that runs on live data now."""
        storage, tasks = self.host.storage, self.host.running()
        if not tasks or VOLUME not in storage.shown:
            self.running = None
        elif self.running is None or self.running.task_id not in tasks:
            live = storage.live[storage.shown[VOLUME]]
            names = self.names_at_start(live)
            self.running = Running(min(tasks), live, names, bool(names))
        return self.running

    def names_at_start(self, live: Live) -> tuple[str, ...]:
        """Return the standbys for which a new server waits."""
        return self.waiting.get(live, Waiting()).names

    def copy_of(self, group_id: str) -> Data:
        """Return its copy of a volume group; an empty one if it has none."""
        return next(iter(self.host.storage.snapshots.get(group_id, {}).values()), {VOLUME: ()})


class SimServers(SimPool):
    """The `Servers` of one process."""

    def __init__(
        self, me: NodeId, hosts: Mapping[NodeId, Postgres], loop: EventLoop, rng: random.Random
    ) -> None:
        self.own, self.hosts, self.loop, self.rng = hosts[me], hosts, loop, rng
        super().__init__(self.own.host.storage, loop, rng, self.own.host.in_use)

    def primary(self, group_id: str) -> SimPrimary:
        """Return the server of a volume group that this node owns."""
        return SimPrimary(self, group_id)

    def follower(self, group_id: str) -> SimFollower:
        """Return the server of a volume group whose standby this node is."""
        return SimFollower(self, group_id)

    async def use_engine(self) -> None:
        """Take some time, and fail if the engine is unhealthy."""
        await self.loop.sleep(self.rng.randrange(20))
        if ConditionKind.ENGINE in self.own.host.conditions:
            raise Unavailable("the engine does not answer")

    async def begin(self, group_id: str, epoch: int, base: str | None) -> None:
        """Create the live data, and use the copy up."""
        await super().begin(group_id, epoch, base)
        self.own.following.pop(group_id, None)
        self._snapshots(group_id).clear()
        self.own.forks[self._live(group_id)] = len(self._live(group_id).data.get(VOLUME, ()))

    async def delete(self, group_id: str, snapshots: Collection[str]) -> None:
        """Delete the copy."""
        await self.follower(group_id).stop()
        await super().delete(group_id, snapshots)

    async def tidy(self, row: VolumeGroup) -> None:
        """Keep everything, since the simulated disk has no size."""


class SimPrimary:
    """The `Primary` of one volume group."""

    def __init__(self, servers: SimServers, group_id: str) -> None:
        self._servers, self._own, self._group_id = servers, servers.own, group_id

    @property
    def _live(self) -> Live:
        return self._servers._live(self._group_id)

    async def waiting(self) -> Waiting:
        """Return what is stored."""
        return self._own.waiting.get(self._live, Waiting())

    async def wait_for(self, waiting: Waiting) -> None:
        """Store the setting, and let it reach the parts of the server one after the other."""
        await self._servers._work()
        server, live = self._own.server(), self._live
        self._own.waiting[live] = waiting
        if server is None:
            return

        def tell_senders() -> None:
            server.names = self._own.waiting[live].names

        def tell_commits() -> None:
            server.waits = bool(self._own.waiting[live].names)

        clock, rng = self._own.host.clock, self._servers.rng
        clock.after(delay_ms := rng.randrange(SENDERS_MS), tell_senders)
        clock.after(delay_ms := delay_ms + rng.choice((1, rng.randrange(COMMITS_MS))), tell_commits)
        server.settled_ms = max(server.settled_ms, clock.now_ms + delay_ms + 1)

    async def keep_wal(self, lag_bytes: int | None) -> None:
        """Keep all WAL."""

    async def look(self, row: VolumeGroup) -> Sight | None:
        """Return the server's state."""
        await self._servers.use_engine()
        if (server := self._own.server()) is None:
            return None
        ranks = {name: rank for rank, name in enumerate(server.names, 1)}
        links = {name: evolve(link, rank=ranks.get(name, 0)) for name, link in server.links.items()}
        return Sight(position=len(server.live.data[VOLUME]), links=links)

    async def is_bypassed(self) -> bool:
        """Return False, since only nodes start servers in this world."""
        return False

    async def settle(self) -> int:
        """Wait until commits know the setting."""
        await self._servers.use_engine()
        if (server := self._own.server()) is None:
            raise Unavailable("no server runs")
        await self._servers.loop.sleep(max(0, server.settled_ms - self._own.host.clock.now_ms))
        return len(server.live.data[VOLUME])

    async def mark(self, name: str) -> Mark:
        """Refuse, since this world has no backups."""
        raise Unavailable("this world has no backups")

    async def source(self, row: VolumeGroup) -> Source | None:
        """Return how to follow the server."""
        source = Source(server=SERVER, forks=((1, self._own.forks[self._live]),))
        if (server := self._own.server()) is None:
            return source
        task = Task(
            id=server.task_id, service_id=ServiceId(""), service_name="", slot=1, revision=1
        )
        return evolve(source, task=task)

    async def remarks(self) -> tuple[str, ...]:
        """Return no remark."""
        return ()


class SimFollower:
    """The `Follower` of one volume group."""

    files = ""

    def __init__(self, servers: SimServers, group_id: str) -> None:
        self._servers, self._own, self._group_id = servers, servers.own, group_id

    def _put(self, name: str, writes: History) -> None:
        self._own.host.storage.snapshots[self._group_id] = {name: {VOLUME: writes}}

    async def demote(self, name: str) -> None:
        """Turn the live data into the copy."""
        live = self._servers._live(self._group_id)
        await self._servers.retire(self._group_id, keeps=False)
        self._put(name, live.data[VOLUME])

    async def inherit(self, row: VolumeGroup, source: Source) -> bool:
        """Rename the copy, if the source began with all of its writes."""
        await self._servers._work()
        writes = self._own.copy_of(row.id)[VOLUME]
        if is_part := len(writes) <= source.forks[0][1]:
            self._put(copy_name(row), writes)
        return is_part

    async def copy(self, row: VolumeGroup, source: Source) -> None:
        """Make a new copy. Half of the time, it needs the space of the former one."""
        servers = self._servers
        assert row.id not in self._own.following, "a copy is replaced only without its server"
        await servers.use_engine()
        if servers.rng.random() < 0.5:
            servers._snapshots(row.id).clear()
        await servers.loop.sleep(servers.rng.randrange(COPY_MS))
        await servers._work()
        server = servers.hosts[row.primary].server()
        if server is None or source.task is None or server.task_id != source.task.id:
            raise Unavailable("the server has ended")
        self._put(copy_name(row), server.live.data[VOLUME])
        self._own.is_damaged = False

    async def note(self, source: Source) -> None:
        """Store nothing, since this database has no settings."""

    async def follow(self, row: VolumeGroup, source: Source) -> None:
        """Let the server run."""
        await self._servers.use_engine()
        if self._own.is_damaged:
            raise Corrupt("the copy is damaged")
        name, task_id = link_name(row, self._own.host.id), source.task.id if source.task else None
        self._own.following[row.id] = Following(row.id, name, task_id)

    async def stop(self) -> None:
        """End the server."""
        await self._servers.use_engine()
        self._own.following.pop(self._group_id, None)

    async def received_bytes(self) -> int:
        """Return 0, since a copy arrives at once."""
        return 0
