"""Let the third manager be a distant witness, and judge how long it leads."""

import random
from collections.abc import Callable, Sequence
from functools import partial

from attrs import evolve

from meshswarm.agent.agent import Agent, Surroundings
from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.features.standby import access
from meshswarm.forecast.clock import EventLoop, Violation
from meshswarm.forecast.hosts import HEARTBEAT_MS, Host, Shape
from meshswarm.forecast.ideal_agent import SimCalls
from meshswarm.forecast.trace import Listener
from meshswarm.ids import NodeId
from meshswarm.mesh.peers import Peer
from meshswarm.model.node import NodeDescription
from meshswarm.model.roster import Roster
from tools.sim.journal import CLUSTER
from tools.sim.mirrored.casts import MirrorFaults, MirrorUser
from tools.sim.mirrored.world import MirroredWorld
from tools.sim.network import Weather
from tools.sim.postgres.world import StreamFaults, StreamUser, StreamWorld
from tools.sim.process import Process
from tools.sim.standby.hosts import StandbyHost
from tools.sim.standby.run import Cast
from tools.sim.standby.storage import NO_POOL
from tools.sim.standby.world import RAFT_HEARTBEAT_MS, StandbyWorld

WITNESS = NodeId("m3")

ONE_WAY_MS = 40
"""The delay of each message to and from the witness."""

LOOK_MS = 50

AT_ONCE_MS = 1_500
"""How long the witness may lead, if the faults have not changed since before it won."""

AFTER_FAULTS_MS = 8_000
"""How long it may lead on after a change of the faults, which may have spoilt a transfer."""


class WitnessWorld(StandbyWorld):
    """A world of two servers, a witness, and perhaps workers."""

    def __init__(self, rng: random.Random, shape: Shape, listener: Listener | None = None) -> None:
        super().__init__(rng, shape, listener)
        self.network.distances_ms[WITNESS] = ONE_WAY_MS
        self.standby_hosts[WITNESS].storage.facts = NO_POOL
        self.reigns_ms: dict[int, int] = {}
        """How long the witness has led, by term."""
        self._faults: object = None
        self._changed_ms = 0
        self.clock.after(LOOK_MS, self._judge_witness)

    def _new_process(
        self, host: Host, loop: EventLoop, failed: Callable[[Exception], None]
    ) -> Process:
        if host.id == WITNESS:
            return _WitnessProcess(self, host, loop, failed)
        return super()._new_process(host, loop, failed)

    def leave_deputy(self, host: StandbyHost) -> None:
        """End the node's process. A witness has no promises for a deputy to keep."""
        if host.id == WITNESS:
            self.kill(host.id)
        else:
            super().leave_deputy(host)

    def _judge_witness(self) -> None:
        self.clock.after(LOOK_MS, self._judge_witness)
        if tasks := self.ledger.view.tasks_on(WITNESS):
            raise Violation(f"the witness has the task {tasks[0].id}")
        network, now_ms = self.network, self.clock.now_ms
        running = {x.id: x for x in self.managers() if not x.loop.is_paused}
        faults = {x.loop for x in running.values()}, set(network.cuts)
        if faults != self._faults or network.clogs or network.weather != Weather():
            self._faults, self._changed_ms = faults, now_ms
        witness = running.pop(WITNESS, None)
        if witness is None or not witness.leads:
            return
        term = witness.driver.core.term
        self.trace.counts["reign of the witness"] += term not in self.reigns_ms
        led_ms = self.reigns_ms[term] = self.reigns_ms.get(term, 0) + LOOK_MS
        calm_ms = now_ms - self._changed_ms
        is_overdue = AT_ONCE_MS < led_ms < calm_ms or min(led_ms, calm_ms) > AFTER_FAULTS_MS
        for server in running if is_overdue else ():
            if not (network.is_cut(server, WITNESS) or network.is_cut(WITNESS, server)):
                raise Violation(f"the witness has led for {led_ms} ms, although {server} could")


class WitnessMirroredWorld(WitnessWorld, MirroredWorld):
    """Such a world with mirrored volume groups."""


class WitnessStreamWorld(WitnessWorld, StreamWorld):
    """The same with a database that streams its WAL."""


class _WitnessProcess(Process):
    """A manager whose agent has no runtime."""

    def __init__(
        self, world: StandbyWorld, host: Host, loop: EventLoop, failed: Callable[[Exception], None]
    ) -> None:
        self._world = world
        super().__init__(host, loop, world.shared, failed)
        assert self.manager is not None, "a witness is a manager"
        self.manager.relay.nodes.methods.update(access.METHODS)

    def _settings(self) -> ClusterSettings:
        return evolve(super()._settings(), heartbeat_ms=RAFT_HEARTBEAT_MS, is_witness=True)

    async def _describe(self, *_: object) -> NodeDescription:
        return evolve(self.host.description, runtimes=(), volume_pool=NO_POOL)

    def _agent(
        self, me: Peer, managers: Sequence[Peer], on_roster: Callable[[Roster], None] | None = None
    ) -> Agent:
        host = self._world.standby_hosts[self.id]
        agent = self._world.agents[host.id] = Agent(
            self.endpoint,
            AgentSettings(beat_ms=HEARTBEAT_MS, files_dir=str(host.data_dir / "files")),
            AgentIdentity(
                node_id=host.id,
                name=host.id,
                role=host.role,
                cluster_id=CLUSTER,
                incarnation=host.incarnation,
                is_witness=True,
            ),
            managers,
            host.data_dir,
            [],
            Surroundings(
                wall_ms=host.wall_ms,
                boot_ms=host.boot_ms,
                rng=random.Random(host.rng.getrandbits(64)),
                calls=partial(SimCalls, self.loop),
                describe=self._describe,
            ),
        )
        return agent


SIZES = ((3, 0), (3, 0), (3, 0), (3, 1))

WITH_MIRRORS = Cast("witness", WitnessMirroredWorld, MirrorUser, MirrorFaults, SIZES)
WITH_STREAMS = Cast("witness-postgres", WitnessStreamWorld, StreamUser, StreamFaults, SIZES)
