"""Lose a primary soon after its epoch has begun, while other hosts still have earlier data."""

from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.lookups.volume_groups import sorted_groups
from tools.sim.mirrored.casts import MirrorFaults, MirrorUser
from tools.sim.mirrored.world import MirroredWorld
from tools.sim.postgres.world import StreamFaults, StreamUser, StreamWorld
from tools.sim.standby.faults import StandbyFaults
from tools.sim.standby.run import Cast

STUCK_SHARE = 0.5
"""The share of the episodes in which no standby can store a copy of the new primary's data."""

FIRST_LOSS_MS = 25_000
"""How long the first primary stays off if no standby takes over."""


class SecondLosses(StandbyFaults):
    """Waits for a takeover, move or restore, lets the new primary serve, and cuts its power."""

    async def _harshly(self) -> None:
        world, rng = self._world, self._rng
        while True:
            await self._loop.sleep(rng.randrange(4_000))
            if not (rows := sorted_groups(world.ledger.view)):
                continue
            before = rng.choice(rows)
            first = world.standby_hosts[before.primary]
            if rng.random() < 0.7:  # otherwise the user may begin the next epoch
                world.trace.log("fault", f"first loss at {first.id}")
                world.kill(first.id, power=True)
            row = await self._next_epoch(before)
            if row is not None:
                await self._serve_alone(row, rng.randrange(1_000, 20_000))
            self._start(first)
            if row is not None:
                await self._make(
                    self.power, world.standby_hosts[row.primary], rng.randint(20_000, 35_000)
                )

    async def _next_epoch(self, before: VolumeGroup) -> VolumeGroup | None:
        """Return the group once its next epoch has begun; None if that takes too long."""
        world = self._world
        until_ms = world.clock.now_ms + FIRST_LOSS_MS
        while world.clock.now_ms < until_ms:
            row = world.ledger.view.volume_sets.get(before.id)
            if row is not None and row.epoch > before.epoch:
                return row
            await self._loop.sleep(10)
        return None

    async def _serve_alone(self, row: VolumeGroup, lasts_ms: int) -> None:
        """Let the new primary serve. In some episodes, its standbys can store nothing meanwhile."""
        is_stuck = self._rng.random() < STUCK_SHARE
        hosts = self._world.standby_hosts.values()
        others = [host.storage for host in hosts if is_stuck and host.id != row.primary]
        for storage in others:
            storage.is_broken = True
        try:
            await self._loop.sleep(lasts_ms)
        finally:
            for storage in others:
                storage.is_broken = False


class SecondMirrorLosses(SecondLosses, MirrorFaults):
    """Loses the new primary of a mirrored group."""


class SecondStreamLosses(SecondLosses, StreamFaults):
    """The same for a database that streams its WAL."""


SECOND_LOSS = Cast("second-loss", MirroredWorld, MirrorUser, SecondMirrorLosses)
SECOND_STREAM_LOSS = Cast("second-loss-postgres", StreamWorld, StreamUser, SecondStreamLosses)
