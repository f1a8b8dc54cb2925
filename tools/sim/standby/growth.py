"""Begin with volume groups that have no standby, and let other nodes become able to keep them."""

import random

from meshswarm.forecast.hosts import Shape
from meshswarm.forecast.trace import Listener
from meshswarm.store.lookups.volume_groups import sorted_groups
from tools.sim.mirrored.casts import MirrorFaults, MirrorUser
from tools.sim.mirrored.world import MirroredWorld
from tools.sim.standby.faults import HEALING_MS, Fault
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.run import Cast
from tools.sim.standby.storage import NO_POOL, POOL


class GrowingWorld(MirroredWorld):
    """A world in which only the last host has a volume pool at first."""

    def __init__(self, rng: random.Random, shape: Shape, listener: Listener | None = None) -> None:
        super().__init__(rng, shape, listener)
        for host in list(self.standby_hosts.values())[:-1]:
            host.storage.facts = NO_POOL


class GrowthFaults(MirrorFaults):
    """Strikes the primary before it has a standby, and again as soon as the first copy exists."""

    async def _gently(self) -> None:
        """Without a standby, no fault of a node or a link may stop a task, however long it is."""
        kinds: list[Fault] = [self.kill, self.freeze, self.stop]
        kinds += [self.isolate, self.lose_majority] if len(self._world.hosts) > 1 else []
        while True:
            await self._make(self._rng.choice(kinds), self._victim(), self._rng.randrange(40_000))
            await self._loop.sleep(self._rng.randrange(HEALING_MS))

    async def _harshly(self) -> None:
        world, rng = self._world, self._rng
        kinds: list[Fault] = [self.kill, self.freeze, self.stop, self.power, self.shutdown]
        await self._make(rng.choice(kinds), self._victim(), rng.randrange(15_000))
        while len(world.hosts) == 1:
            await self._loop.sleep(rng.randrange(HEALING_MS))
            await self._make(rng.choice(kinds), self._victim(), rng.randrange(30_000))
        self._victim().fence_fails_until_ms = world.clock.now_ms + rng.choice((0, 8_000))
        self._give_pools()
        while (primary := self._copied_primary()) is None:
            await self._loop.sleep(10)
        await self._make(rng.choice((self.kill, self.freeze)), primary, 30_000)
        await super()._harshly()

    def _copied_primary(self) -> StandbyHost | None:
        hosts, ledger = self._world.standby_hosts, self._world.ledger
        for row in sorted_groups(ledger.view):
            copies = (data for x in row.standbys for data in ledger.copies_on(hosts[x.node_id]))
            if any(not row.volumes.isdisjoint(data) for data in copies):
                return hosts[row.primary]
        return None

    def _give_pools(self) -> None:
        for host in self._world.standby_hosts.values():
            if not host.storage.has_pool:
                host.storage.facts = POOL
                self._describe(host, "")

    def calm(self) -> None:
        """End all faults, and give each host its pool. A group may then leave an unstable
        primary."""
        self._world.ledger.is_gentle = False
        self._give_pools()
        super().calm()


GROWTH = Cast("growth", GrowingWorld, MirrorUser, GrowthFaults, ((1, 0), (1, 1), (3, 0), (3, 0)))
