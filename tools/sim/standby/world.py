"""Join the production `GroupKeeper` to simulated nodes, and let clients write all the time."""

import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import partial

from attrs import evolve, fields

from meshswarm.agent.agent import Agent, Surroundings
from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.agent.task_record import Start
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.features.standby import access
from meshswarm.features.standby.agent.deputy import stand_in
from meshswarm.features.standby.agent.keeper import GroupKeeper
from meshswarm.features.standby.agent.streams.servers import Servers
from meshswarm.forecast.clock import EventLoop
from meshswarm.forecast.hosts import HEARTBEAT_MS, Host, Shape
from meshswarm.forecast.ideal_agent import SimCalls, Verb
from meshswarm.forecast.trace import Listener
from meshswarm.ids import NodeId, TaskId
from meshswarm.mesh.peers import Peer
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.roster import Roster
from meshswarm.model.service import RuntimeKind
from tools.sim.endpoint import SimEndpoint
from tools.sim.journal import CLUSTER
from tools.sim.mirrored.pool import SimMirrors
from tools.sim.network import Destination
from tools.sim.process import Process, SharedParts
from tools.sim.standby.hosts import Post, SimDatagrams, SimFence, StandbyHost, UnhealthyRuntime
from tools.sim.standby.ledger import Ledger
from tools.sim.standby.storage import SimPool
from tools.sim.world import World

WRITE_MS = 250
"""The time between two writes of a client."""

DRIFT = 0.0049
"""The largest error of the speed of a boot clock. Production allows two to differ by 1 %."""

SLOW_TO_STOP_SHARE = 0.3
"""The share of tasks that work on until SIGKILL."""

RAFT_HEARTBEAT_MS = 330
"""The time between a leader's heartbeats. Production's would take most of a run's time."""


class StandbyWorld(World, ABC):
    """A world whose nodes keep volume groups."""

    LEDGER: type[Ledger]

    def __init__(self, rng: random.Random, shape: Shape, listener: Listener | None = None) -> None:
        self.standby_hosts: dict[NodeId, StandbyHost] = {}
        self.agents: dict[NodeId, Agent] = {}
        """The agent of each node's latest process."""
        self.keepers: dict[NodeId, GroupKeeper] = {}
        super().__init__(rng, shape, listener)
        self.clock.after(WRITE_MS, self._tick)

    def _host(self, name: str) -> Host:
        plain = super()._host(name)
        given = (
            field.name for field in fields(Host) if field.init and not field.name.startswith("_")
        )
        host = self.standby_hosts[plain.id] = StandbyHost(
            **{path: getattr(plain, path) for path in given}
        )
        host.boot_rate += self.rng.choice((-DRIFT, 0, DRIFT))
        return host

    def _shared_parts(self, destinations: dict[str, Destination[SimEndpoint]]) -> SharedParts:
        self.post = Post(self.network)
        self.ledger = self.checkers.states.control = self.LEDGER(self.standby_hosts, self.trace)
        return super()._shared_parts(destinations)

    def _new_process(
        self, host: Host, loop: EventLoop, failed: Callable[[Exception], None]
    ) -> Process:
        return _StandbyProcess(self, self.standby_hosts[host.id], loop, failed)

    def servers_of(self, host: StandbyHost, loop: EventLoop, rng: random.Random) -> Servers | None:
        """Return the PostgreSQL servers of a new process; None, since this world has none."""
        return None

    @abstractmethod
    def mirrors_of(self, host: StandbyHost, loop: EventLoop, rng: random.Random) -> SimMirrors:
        """Return the link of a new process to its host's mirror process."""

    def kill(self, node_id: NodeId, *, power: bool = False) -> None:
        """End the node's process, if it runs. With `power`, the whole host ends."""
        host = self.standby_hosts[node_id]
        if host.is_up:
            super().kill(node_id, power=power)
        elif power:
            host.lose_power()
            (host.data_dir / "contact").unlink(missing_ok=True)

    def leave_deputy(self, host: StandbyHost) -> None:
        """End the node's process, and let a deputy stand in for it."""
        charge = self.keepers[host.id].charge()
        self.kill(host.id)
        loop = host.deputy = EventLoop(self.clock)
        datagrams, fence = SimDatagrams(self.post, host.id, loop), SimFence(host, loop)
        loop.spawn(stand_in(charge, datagrams, fence, host.boot_ms, host.data_dir / "standby"))

    def _tick(self) -> None:
        for host in self.standby_hosts.values():
            host.end_overdue()
        self._write()
        self.clock.after(WRITE_MS, self._tick)

    @abstractmethod
    def _write(self) -> None:
        """Let the tasks write once, and tell the ledger."""

    def carrying_out(self, node_id: NodeId, task_id: TaskId, step: Verb) -> None:
        """Note a step of an agent, just before it takes effect."""
        host = self.standby_hosts[node_id]
        self.trace.log("task", f"{node_id} {type(step).__name__} {task_id}")
        if isinstance(step, Start):
            if self.rng.random() < SLOW_TO_STOP_SHARE:
                host.runtime.stubborn.add(task_id)
            self.clock.after(0, self.ledger.check_answering)


class _StandbyProcess(Process):
    """A node with the feature `standby`."""

    def __init__(
        self,
        world: StandbyWorld,
        host: StandbyHost,
        loop: EventLoop,
        failed: Callable[[Exception], None],
    ) -> None:
        self._world = world
        super().__init__(host, loop, world.shared, failed)
        if self.manager is not None:
            self.manager.relay.nodes.methods.update(access.METHODS)

    def _settings(self) -> ClusterSettings:
        return evolve(super()._settings(), heartbeat_ms=RAFT_HEARTBEAT_MS)

    def _agent(
        self, me: Peer, managers: Sequence[Peer], on_roster: Callable[[Roster], None] | None = None
    ) -> Agent:
        world, loop = self._world, self.loop
        host = world.standby_hosts[self.id]
        rng = random.Random(host.rng.getrandbits(64))
        agent = world.agents[host.id] = Agent(
            self.endpoint,
            AgentSettings(beat_ms=HEARTBEAT_MS, files_dir=str(host.data_dir / "files")),
            AgentIdentity(
                node_id=host.id,
                name=host.id,
                role=host.role,
                cluster_id=CLUSTER,
                incarnation=host.incarnation,
            ),
            managers,
            host.data_dir,
            [UnhealthyRuntime(host, loop, rng, world.carrying_out, RuntimeKind.DOCKER)],
            Surroundings(
                wall_ms=host.wall_ms,
                boot_ms=host.boot_ms,
                rng=rng,
                calls=partial(SimCalls, loop),
                describe=self._describe,
                fence=SimFence(host, loop),
            ),
        )
        pool = SimPool(host.storage, loop, rng, host.in_use)
        host.dismiss_deputy()
        agent.symptoms.sources += [partial(host.condition, kind) for kind in ConditionKind]
        mirrors, datagrams = (
            world.mirrors_of(host, loop, rng),
            SimDatagrams(world.post, host.id, loop),
        )
        keeper = world.keepers[host.id] = GroupKeeper(
            agent, mirrors, pool, mirrors, datagrams, servers=world.servers_of(host, loop, rng)
        )
        agent.supervisor.volume_groups, agent.parts["volume groups"] = keeper, keeper.run
        return agent
