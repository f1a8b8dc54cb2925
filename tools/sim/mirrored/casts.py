"""Add the users and faults that only mirrored groups have, and name the world."""

from attrs import evolve

from meshswarm.control.standby.wanted import has_own_snapshots, volume_groups_with, wishes_in
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.store.commands import Command, RemoveService
from meshswarm.store.lookups.volume_groups import failback_of, sorted_groups
from meshswarm.store.topics.volume_groups import DropSnapshot, ReturnVolumeGroup
from meshswarm.store.view import View
from tools.sim.mirrored.world import MirroredWorld
from tools.sim.standby.faults import Fault, StandbyFaults
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.run import Cast
from tools.sim.standby.users import StandbyUser


class MirrorUser(StandbyUser):
    """Also fails back, removes services for a while, and sometimes writes a `max_loss`."""

    def _policy(self) -> StandbyPolicy:
        return evolve(super()._policy(), allows_loss=self._rng.random() < 0.3)

    def next_chore(self, view: View) -> Command | None:
        """Also remove the snapshots that prevent a join, as `up` would have demanded first."""
        for wanted in wishes_in(view).groups:
            for row in filter(has_own_snapshots, volume_groups_with(view, wanted)[1:]):
                return DropSnapshot(id=row.id, name=row.kept[0].name)
        return super().next_chore(view)

    def _wish(self, view: View) -> Command | None:
        for row in sorted_groups(view):
            if (lost := failback_of(view, row)) is not None and self._rng.random() < 0.7:
                return ReturnVolumeGroup(id=row.id, epoch=lost.epoch)
        services = view.sorted_services()
        if len(services) < len(self.specs) and self._rng.random() < 0.5:
            return self.next_chore(view)
        if services and self._rng.random() < 0.08:
            return RemoveService(service_id=self._rng.choice(services).id)
        return super()._wish(view)


class MirrorFaults(StandbyFaults):
    """Also kills mirror processes, and stalls their links."""

    _world: MirroredWorld

    def _deadly(self) -> list[Fault]:
        return [*super()._deadly(), self.kill_mirror, self.kill_mirror, self.stall, self.lose_both]

    async def kill_mirror(self, host: StandbyHost, lasts_ms: int) -> None:
        """Kill the host's mirror process. Its node starts another one."""
        self._world.overlay.hosts[host.id].kill()

    async def stall(self, host: StandbyHost, lasts_ms: int) -> None:
        """Let the host's links stall again and again, also while a standby joins."""
        stalled, until_ms = self._world.overlay.stalled, self._world.clock.now_ms + lasts_ms
        try:
            while self._world.clock.now_ms < until_ms:
                stalled.add(host.id)
                await self._loop.sleep(self._rng.randrange(500, 5_000))
                stalled.discard(host.id)
                await self._loop.sleep(self._rng.randrange(self._rng.choice((100, 3_000))))
        finally:
            stalled.discard(host.id)

    async def lose_both(self, host: StandbyHost, lasts_ms: int) -> None:
        """Stall the host's links, and cut its power at about the time of a withdrawal or later."""
        self._world.overlay.stalled.add(host.id)
        try:
            await self._loop.sleep(self._rng.randrange(1_500, self._rng.choice((2_500, 8_000))))
            await self.power(host, lasts_ms + 10_000)
        finally:
            self._world.overlay.stalled.discard(host.id)


MIRRORED = Cast("mirrored", MirroredWorld, MirrorUser, MirrorFaults)
