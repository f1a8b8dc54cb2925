"""Break the hosts and links of a world with volume groups.

Harsh faults overlap, and last long enough for takeovers. Gentle ones come one by one, and clients
must notice none of them.
"""

from collections.abc import Callable, Collection, Iterable
from functools import partial

from attrs import evolve

from meshswarm.control.nodes.kept_tasks import awaited_tasks
from meshswarm.errors import MeshswarmError
from meshswarm.forecast.clock import Coro, EventLoop
from meshswarm.ids import NodeId
from meshswarm.model.node_condition import ConditionKind
from meshswarm.store.lookups.volume_groups import sorted_groups
from tools.sim.network import Weather
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.world import StandbyWorld

RESTART_MS = 15_000
"""The time that a node asks for when it announces a restart."""

BLIP_MS, STOP_MS = 3_000, RESTART_MS // 2
"""The longest cut, and the longest stop of a node, that must have no effect."""

SHUTDOWN_MS = 15_000
"""How long a host that shuts down waits for its volume groups to leave."""

HEALING_MS = 6_000
"""The time after a fault in which all nodes find each other again."""


SPANS = ((0, 10_000), (10_000, 16_000), (15_000, 22_000), (15_000, 35_000))
"""The ranges of the duration of harsh faults. Those of the second end as a takeover is decided."""


Fault = Callable[[StandbyHost, int], Coro[None]]
"""Makes a fault at a host, and ends it after the given milliseconds, or when it is cancelled."""


class StandbyFaults:
    """Makes faults until `calm` is called."""

    def __init__(self, world: StandbyWorld, *, is_gentle: bool) -> None:
        self._world, self._rng, self._loop = world, world.rng, EventLoop(world.clock)
        self._ending: set[EventLoop] = set()
        """The processes that have announced their end."""
        world.ledger.is_gentle = is_gentle
        self._loop.spawn(self._gently() if is_gentle else self._harshly())

    def calm(self) -> None:
        """End all faults, and start all nodes."""
        self._loop.end()
        for host in self._world.standby_hosts.values():
            if host.loop in self._ending:
                self._world.kill(host.id)
            self._start(host)

    def _deadly(self) -> list[Fault]:
        deadly: list[Fault] = [self.power, self.power, self.power, self.kill, self.freeze]
        deadly += [self.stop, self.isolate, self.one_way, self.block_mesh]
        return deadly + [self.condition] * 4

    async def _harshly(self) -> None:
        rng, deadly = self._rng, self._deadly()
        others: list[Fault] = [self.shutdown, self.unlink, self.storm, self.clog, self.set_clock]
        others += [self.elect, self.bad_pool]
        if kinds := rng.sample(others, rng.randint(0, 3)):
            self._loop.spawn(self._keep_making(kinds, overlap=True, first_ms=15_000))
        await self._keep_making(deadly, overlap=rng.random() < 0.4, first_ms=3_000)

    async def _keep_making(self, kinds: list[Fault], *, overlap: bool, first_ms: int) -> None:
        rng = self._rng
        await self._loop.sleep(rng.randrange(first_ms))
        while True:
            making = self._make(rng.choice(kinds), self._victim(), rng.randint(*rng.choice(SPANS)))
            if overlap:
                self._loop.spawn(making)
            else:
                await making
            await self._loop.sleep(rng.randrange(20_000 if overlap else 5_000))

    async def _gently(self) -> None:
        rng = self._rng
        kinds: list[tuple[Fault, int]] = [(self.elect, 1), (self.stop, STOP_MS)]
        kinds += [
            (fault, BLIP_MS) for fault in (self.isolate, self.one_way, self.kill, self.freeze)
        ]
        kinds += [(self.lose_majority, 30_000)] * 3
        while True:
            fault, longest_ms = rng.choice(kinds)
            await self._make(fault, self._victim(), rng.randint(longest_ms // 2, longest_ms))
            await self._loop.sleep(HEALING_MS + rng.randrange(2_000))

    def _victim(self) -> StandbyHost:
        """Return a host: most often the primary of a volume group, or else a standby."""
        rng, rows = self._rng, sorted_groups(self._world.ledger.view)
        copies = [standby.node_id for row in rows for standby in row.standbys]
        if copies and rng.random() < 0.4:
            return self._world.standby_hosts[rng.choice(copies)]
        aimed = [row.primary for row in rows] if rng.random() < 0.8 else []
        return self._world.standby_hosts[rng.choice(aimed or [*self._world.hosts])]

    async def _make(self, fault: Fault, host: StandbyHost, lasts_ms: int) -> None:
        world, name = self._world, fault.__name__.replace("_", " ")
        world.trace.log("fault", f"{name} at {host.id} for {lasts_ms} ms")
        world.trace.counts[f"of {name}"] += 1
        await fault(host, lasts_ms)
        world.trace.log("over", f"{name} at {host.id}")

    # --- hosts and nodes --------------------------------------------------------------------------

    def _start(self, host: StandbyHost) -> None:
        if not host.is_up:
            self._world.start(host.id)

    async def _stay_down(self, host: StandbyHost, lasts_ms: int, *, power: bool) -> None:
        self._world.kill(host.id, power=power)
        await self._loop.sleep(lasts_ms)
        self._start(host)

    async def power(self, host: StandbyHost, lasts_ms: int) -> None:
        """Cut the host's power."""
        await self._stay_down(host, lasts_ms, power=True)

    async def kill(self, host: StandbyHost, lasts_ms: int) -> None:
        """Kill the node's process. Its tasks run on."""
        await self._stay_down(host, lasts_ms, power=False)

    async def freeze(self, host: StandbyHost, lasts_ms: int) -> None:
        """Stop the node's process, as SIGSTOP does."""
        if (loop := host.loop) is not None:
            loop.pause()
            try:
                await self._loop.sleep(lasts_ms)
            finally:
                loop.resume()

    async def _announces(self, host: StandbyHost, announce: Callable[[], Coro[None]]) -> bool:
        """Let the node announce something. Return whether the same process runs afterwards."""
        if (loop := host.loop) is None or loop.is_paused:
            return False

        async def attempt() -> None:
            try:
                await announce()
            except MeshswarmError as error:
                self._world.trace.log("unheard", f"{host.id}: {error.message}")

        self._ending.add(loop)
        task = loop.start_task(attempt())
        while not task.done() and host.loop is loop:
            await self._loop.sleep(50)
        return host.loop is loop

    async def stop(self, host: StandbyHost, lasts_ms: int) -> None:
        """End the node's process after it has announced a restart, which may take too long."""
        world = self._world
        announce = partial(world.agents[host.id].announce_restart, RESTART_MS, 2.0)
        if await self._announces(host, announce):
            if world.ledger.is_gentle or self._rng.random() < 0.7:  # else it fails to start
                world.leave_deputy(host)
            await self._stay_down(host, lasts_ms, power=False)

    async def shutdown(self, host: StandbyHost, lasts_ms: int) -> None:
        """Reboot the host, after its volume groups have had the time to leave."""
        world, agent = self._world, self._world.agents[host.id]
        if await self._announces(host, agent.session.announce_shutdown):
            until_ms = world.clock.now_ms + SHUTDOWN_MS
            while world.clock.now_ms < until_ms and awaited_tasks(world.ledger.view, host.id):
                await self._loop.sleep(500)
            if world.agents[host.id] is agent:
                await self._announces(host, partial(agent.announce_restart, RESTART_MS, 2.0))
            await self._stay_down(host, lasts_ms, power=True)

    async def elect(self, host: StandbyHost, lasts_ms: int) -> None:
        """Kill the leader's process for a moment."""
        for leader in [manager for manager in self._world.managers() if manager.leads]:
            await self.kill(self._world.standby_hosts[leader.id], self._rng.randrange(BLIP_MS))

    async def set_clock(self, host: StandbyHost, lasts_ms: int) -> None:
        """Let the host's wall clock jump, and run at another speed."""
        host.set_clock_rate(self._rng.choice((0.9, 1.0, 1.1)))
        host.skew_ms += self._rng.choice((-1, 1)) * self._rng.choice((500, 20_000, 3_600_000))

    async def bad_pool(self, host: StandbyHost, lasts_ms: int) -> None:
        """Make the host's pool slow, failing or full."""
        storage, kind = host.storage, self._rng.choice(("slow", "failing", "full"))
        storage.is_slow, storage.is_failing = kind == "slow", kind == "failing"
        self._describe(host, "the pool is full" if kind == "full" else "")
        try:
            await self._loop.sleep(lasts_ms)
        finally:
            storage.is_slow = storage.is_failing = False
            self._describe(host, "")

    async def condition(self, host: StandbyHost, lasts_ms: int) -> None:
        """Make the host unhealthy, while its node runs and is heard."""
        kinds = (ConditionKind.ENGINE, ConditionKind.BROKEN_POOL) * 2 + (ConditionKind.DISK,)
        kind = self._rng.choice(kinds)
        host.conditions.add(kind)
        host.sees_tasks = self._rng.random() < 0.5
        host.storage.is_broken = ConditionKind.BROKEN_POOL in host.conditions
        if self._rng.random() < 0.3:  # both at once
            host.conditions.add(ConditionKind.ENGINE)
        try:
            await self._loop.sleep(2 * lasts_ms)
        finally:
            host.conditions.clear()
            host.storage.is_broken = False

    def _describe(self, host: StandbyHost, low_space: str) -> None:
        host.storage.facts = evolve(host.storage.facts, low_space=low_space)
        if host.loop is not None:
            host.loop.after(0, self._world.agents[host.id].session.describe_again)

    # --- the network ------------------------------------------------------------------------------

    def _others(self, host: StandbyHost) -> list[NodeId]:
        return [node_id for node_id in self._world.hosts if node_id != host.id]

    def _some_others(self, host: StandbyHost) -> list[NodeId]:
        others = self._others(host)
        return self._rng.sample(others, self._rng.randint(1, len(others)))

    async def _cut(
        self, paths: Collection[tuple[str, str]], lasts_ms: int, *, only_mesh: bool = False
    ) -> None:
        cuts, spared = self._world.network.cuts, self._world.post.spared
        cuts.update(paths)
        spared.update(paths if only_mesh else ())
        try:
            await self._loop.sleep(lasts_ms)
        finally:
            cuts.difference_update(paths)
            spared.difference_update(paths)

    async def isolate(self, host: StandbyHost, lasts_ms: int) -> None:
        """Cut the host off from all others."""
        await self._cut(_both_ways([host.id], self._others(host)), lasts_ms)

    async def unlink(self, host: StandbyHost, lasts_ms: int) -> None:
        """Cut the host off from some others."""
        await self._cut(_both_ways([host.id], self._some_others(host)), lasts_ms)

    async def one_way(self, host: StandbyHost, lasts_ms: int) -> None:
        """Lose what the host sends to some others, or what they send to it."""
        is_mute, others = self._rng.random() < 0.5, self._some_others(host)
        await self._cut(
            {(host.id, node_id) if is_mute else (node_id, host.id) for node_id in others}, lasts_ms
        )

    async def block_mesh(self, host: StandbyHost, lasts_ms: int) -> None:
        """Cut the host off from the mesh, while its promises pass."""
        await self._cut(_both_ways([host.id], self._others(host)), lasts_ms, only_mesh=True)

    async def lose_majority(self, host: StandbyHost, lasts_ms: int) -> None:
        """Cut all managers off from each other, or kill the only one if it has no pool."""
        world = self._world
        first, *others = managers = [NodeId(manager_id) for manager_id in world.shape.manager_ids]
        if others:
            await self._cut(_both_ways(managers, managers), lasts_ms, only_mesh=True)
        elif not world.standby_hosts[first].storage.has_pool:
            await self.power(world.standby_hosts[first], lasts_ms)

    async def clog(self, host: StandbyHost, lasts_ms: int) -> None:
        """Hold back what the host sends to some others, and then deliver it at once."""
        network, lasts_ms = self._world.network, lasts_ms // 2
        for other in self._some_others(host):
            network.clogs[host.id, other] = self._world.clock.now_ms + lasts_ms
        try:
            await self._loop.sleep(lasts_ms)
        finally:
            network.forget_clogs()

    async def storm(self, host: StandbyHost, lasts_ms: int) -> None:
        """Lose, delay, repeat and reorder the messages of all hosts."""
        network, rng = self._world.network, self._rng
        network.weather = Weather(
            loss=rng.choice((0.05, 0.3)),
            duplication=rng.choice((0.0, 0.3)),
            delay_ms=rng.choice(((1, 3), (50, 400))),
            gusts=rng.choice((0.0, 0.3)),
        )
        try:
            await self._loop.sleep(lasts_ms)
        finally:
            network.weather = Weather()


def _both_ways(some: Iterable[str], others: Collection[str]) -> set[tuple[str, str]]:
    return {path for a in some for b in others if a != b for path in ((a, b), (b, a))}
