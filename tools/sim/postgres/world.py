"""Let clients commit all the time, and let the WAL flow to the copies."""

import random

from attrs import evolve

from meshswarm.features.standby.agent.streams.servers import Servers
from meshswarm.features.standby.synchrony import Link
from meshswarm.forecast.clock import EventLoop
from meshswarm.forecast.hosts import Host, Shape
from meshswarm.forecast.trace import Listener
from meshswarm.ids import NodeId
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume_group import StandbyPolicy
from tools.sim.mirrored.journal import Journal
from tools.sim.mirrored.pool import SimMirrors
from tools.sim.mirrored.process import MirroredHost, Overlay
from tools.sim.postgres.ledger import StreamLedger
from tools.sim.postgres.servers import VOLUME, Postgres, Running, SimServers
from tools.sim.standby.faults import Fault, StandbyFaults
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.run import Cast
from tools.sim.standby.users import StandbyUser
from tools.sim.standby.world import StandbyWorld


class StreamWorld(StandbyWorld):
    """A world with one database."""

    ledger: StreamLedger
    LEDGER = StreamLedger

    def __init__(self, rng: random.Random, shape: Shape, listener: Listener | None = None) -> None:
        self.postgres: dict[NodeId, Postgres] = {}
        self.stuck: set[NodeId] = set()
        """The hosts whose copies store nothing."""
        self._lag = rng.choice((0, 2, 8))
        super().__init__(rng, shape, listener)

    def _host(self, name: str) -> Host:
        host = super()._host(name)
        self.postgres[host.id] = Postgres(self.standby_hosts[host.id])
        return host

    def servers_of(self, host: StandbyHost, loop: EventLoop, rng: random.Random) -> Servers | None:
        """Return the PostgreSQL servers of a new process."""
        return SimServers(host.id, self.postgres, loop, rng)

    def mirrors_of(self, host: StandbyHost, loop: EventLoop, rng: random.Random) -> SimMirrors:
        """Return a mirror process that stays unused."""
        overlay = Overlay(self.post, Journal(), on_flushed=lambda mount, data: None)
        return SimMirrors(MirroredHost(host, overlay), loop, rng)

    def kill(self, node_id: NodeId, *, power: bool = False) -> None:
        """End the node's process. With `power`, its servers end too."""
        super().kill(node_id, power=power)
        if power:
            self.postgres[node_id].following.clear()

    def _write(self) -> None:
        if (serving := self.ledger.check_answering().get(VOLUME)) is not None:
            data = serving.storage.place_of(VOLUME)
            data[VOLUME] = (*data.get(VOLUME, ()), self.clock.now_ms)
            server = self.postgres[serving.id].server()
            self.ledger.confirm(data[VOLUME][: self._stream(serving, server) if server else None])

    def _stream(self, host: StandbyHost, server: Running) -> int:
        """Send WAL to the copies. Return the position up to which commits are confirmed."""
        writes, is_cut = server.live.data[VOLUME], self.network.is_cut
        server.live.sync()
        links: dict[str, Link] = {}
        for node_id, other in self.postgres.items():
            one = other.following.get(server.live.group_id)
            if one is None or one.task_id != server.task_id or other.is_damaged:
                continue
            paths = {(host.id, node_id), (node_id, host.id)} - self.post.spared
            if node_id in self.stuck or any(is_cut(*path) for path in paths):
                links |= {one.name: server.links[one.name]} if one.name in server.links else {}
                continue
            copy = other.copy_of(one.group_id)
            end = max(0, len(writes) - self.rng.randint(self._lag // 2, self._lag))
            copy[VOLUME] += writes[len(copy[VOLUME]) : end]
            at = len(copy[VOLUME])
            links[one.name] = Link(flushed=at, replayed=at, reply=str(self.clock.now_ms))
        server.links = links
        if not server.waits:
            return len(writes)
        return min((links[x].flushed if x in links else 0 for x in server.names), default=0)


class StreamUser(StandbyUser):
    """The user of the database."""

    def _policy(self) -> StandbyPolicy:
        return StandbyPolicy(streams=True)

    def _specs(self) -> dict[str, ServiceSpec]:
        spec = self._spec("db")
        return {"db": evolve(spec, task=evolve(spec.task, mounts=spec.task.mounts[:1]))}


class StreamFaults(StandbyFaults):
    """Also stalls and damages copies."""

    _world: StreamWorld

    def _deadly(self) -> list[Fault]:
        return [*super()._deadly(), self.stall, self.stall, self.damage]

    async def stall(self, host: StandbyHost, lasts_ms: int) -> None:
        """Let all copies stall again and again, also while they join."""
        world, until_ms = self._world, self._world.clock.now_ms + lasts_ms
        try:
            while world.clock.now_ms < until_ms:
                world.stuck.update(world.hosts)
                await self._loop.sleep(self._rng.randrange(3_000, 7_000))
                world.stuck.clear()
                await self._loop.sleep(self._rng.randrange(4_000))
        finally:
            world.stuck.clear()

    async def damage(self, host: StandbyHost, lasts_ms: int) -> None:
        """Let the host's copy fail to follow, until it is made anew."""
        self._world.postgres[host.id].is_damaged = True


CAST = Cast("postgres", StreamWorld, StreamUser, StreamFaults)
