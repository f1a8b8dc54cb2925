"""The process of one simulated node: production's manager and agent on a simulated host."""

import asyncio
import random
from collections.abc import Callable, Collection, Sequence
from functools import partial

from attrs import frozen

from meshswarm.agent.agent import Agent, Surroundings
from meshswarm.agent.carry_out import StepRunner
from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.agent.task_record import Failure, Held, Step, Stop, TaskRecord
from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.state_hash import RollingHash
from meshswarm.cluster.manager_node import Identity, ManagerNode, Restored
from meshswarm.cluster.members.membership import Membership
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.cluster.snapshots.files import read_slices
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.forecast.clock import EventLoop, Work
from meshswarm.forecast.hosts import ELECTION_TICKS, HEARTBEAT_MS, PROPOSAL_MS, Host, Shape
from meshswarm.forecast.ideal import CheckedDecide
from meshswarm.forecast.ideal_agent import SimCalls, SimRuntime
from meshswarm.forecast.trace import Trace
from meshswarm.ids import NodeId, TaskId
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.peers import EVERYONE, Peer, PeerRole
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.member import Member
from meshswarm.model.node import NodeDescription
from meshswarm.model.roster import Roster
from meshswarm.raft.types import ConfState
from meshswarm.store.outcome import Outcome
from meshswarm.store.view import Key, View
from meshswarm.store.view_encoding import view_of_slices
from tools.sim.checkers.state import Checkers
from tools.sim.endpoint import SimEndpoint, peer
from tools.sim.journal import CLUSTER, SimJournal
from tools.sim.network import Destination, Network
from tools.sim.watched_core import WatchedCore, Witness

READ = "simulated read"
"""A method that returns a manager's view without encoding it."""

KEYS = KeyPair(b"0" * 40, b"0" * 40)
"""The key pair for secrets. Simulated clusters have no secrets."""

NEVER_MS = 1 << 40

CLOCK_STEP_MS, CLOCK_SETTLE_MS = 4_000, 2_000
"""Far shorter than in production, so that the time is followed and set back amid other faults."""


@frozen(kw_only=True)
class SharedParts:
    """The parts of a world that all its processes use."""

    network: Network
    destinations: dict[str, Destination[SimEndpoint]]
    """Where each process can be reached, by its name."""
    shape: Shape
    checkers: Checkers

    @property
    def managers(self) -> tuple[Peer, ...]:
        """All managers, members or not."""
        return tuple(peer(name, PeerRole.MANAGER) for name in self.shape.manager_ids)


class Process:
    """One run of a node. `failed` is called with the error that ends it."""

    def __init__(
        self, host: Host, loop: EventLoop, shared: SharedParts, failed: Callable[[Exception], None]
    ) -> None:
        self.id, self.host, self.loop = host.id, host, loop
        self._shared = shared
        me = peer(host.id, PeerRole(host.role.value))
        self.endpoint = SimEndpoint(me, host.incarnation, loop, shared.network, shared.destinations)
        self.manager = self._new_manager(me) if me.role is PeerRole.MANAGER else None
        self.agent = None if shared.shape.is_bare else self._agent(me, shared.managers)
        if (manager := self.manager) and self.agent:
            self.agent.session.is_vital = lambda: manager.driver.core.status().is_vital
        loop.spawn(self._run(failed))

    async def _run(self, failed: Callable[[Exception], None]) -> None:
        """Run the manager and the agent until one of them fails, as `node` does."""
        try:
            async with asyncio.TaskGroup() as parts:
                for part in (self.manager, self.agent):
                    if part is not None:
                        parts.create_task(part.run())
        except Exception as error:  # noqa: BLE001 - the world judges what it is
            failed(error)

    # --- a manager ----------------------------------------------------------------------------

    def _new_manager(self, me: Peer) -> ManagerNode:
        host, loop, shape = self.host, self.loop, self._shared.shape
        trace = self._shared.network.trace
        checkers, disk = self._shared.checkers, host.disk
        assert disk.directory is not None, "a manager needs files"
        founders = ConfState(tuple(NodeId(founder) for founder in shape.founder_ids))
        journal = SimJournal(disk.directory, disk, loop, partial(checkers.wrote, host.id))
        recovered = journal.recovered(founders, host.incarnation)
        view = View()
        if disk.snapshot is not None:
            path = disk.directory / str(disk.snapshot.name)
            view = view_of_slices(read_slices(path, disk.snapshot.name, journal.ring))
        witness = Witness(loop=loop, checkers=checkers, disk=disk, rng=host.rng, shape=shape)
        manager = ManagerNode(
            Identity(cluster_id=CLUSTER, node_id=host.id, name=me.name),
            self._membership(),
            self.endpoint,
            Restored(journal, recovered, view),
            self._settings(),
            KEYS,
            make_core=partial(WatchedCore, witness),
            clocks=checkers.clocks.clocks_of(host),
        )
        manager.driver.state_hash = _WatchedStates(
            loop, manager, checkers, trace, manager.driver.state_hash
        )
        manager._leadership._decide = CheckedDecide(me.name)
        self.endpoint.on_call(READ, self._read, EVERYONE)
        checkers.started(host.id, disk, view)
        manager.driver.on_role_change(self._note_role)
        return manager

    def _membership(self) -> Membership:
        """Return the members as this node knows them at its start.

        Spare managers run managers from the beginning, although they are workers until they are
        promoted. In production, a promoted node starts again and knows the present managers.
        """
        shape = self._shared.shape
        founders = [NodeId(name) for name in shape.founder_ids]
        managers = frozenset(shape.manager_ids)

        def peer_of(member: Member, role: PeerRole) -> Peer:
            return peer(member.name, PeerRole.MANAGER if member.name in managers else role)

        return Membership(self._shared.managers, founders, peer_of=peer_of)

    def _settings(self) -> ClusterSettings:
        """Return production's settings with the limits of this world.

        The tick length includes the error of the host's clock.
        """
        shape, tick_ms = self._shared.shape, self.host.tick_ms
        nobody = LivenessPolicy(suspect_ms=NEVER_MS, down_ms=NEVER_MS)
        return ClusterSettings(
            heartbeat_ms=2 * tick_ms,
            election_timeout_ms=ELECTION_TICKS * tick_ms,
            max_inflight=shape.max_inflight,
            max_uncommitted_bytes=shape.max_uncommitted_bytes,
            max_tasks_on_loop=shape.max_tasks_on_loop,
            snapshot_entries=shape.snapshot_entries,
            trailing_entries=shape.trailing_entries,
            beat_ms=HEARTBEAT_MS,
            liveness=nobody if shape.is_bare else shape.policy,
            proposal_timeout_s=PROPOSAL_MS / 1_000,
            clock_step_ms=CLOCK_STEP_MS,
            clock_settle_ms=CLOCK_SETTLE_MS,
        )

    def _note_role(self) -> None:
        assert self.manager is not None, "only managers have roles"
        status, trace = self.manager.driver.core.status(), self._shared.network.trace
        leader = status.leader or "nobody"
        trace.log("role", f"{self.id} is {status.role.value} in term {status.term}, {leader}")
        trace.counts["reign"] += self.leads

    async def _read(self, request: Request) -> Reply:
        assert self.manager is not None, "only managers are asked"
        return Reply(await self.manager.proposals.read())

    @property
    def driver(self) -> Driver:
        """The driver of the manager's Raft core."""
        assert self.manager is not None, "only managers have a driver"
        return self.manager.driver

    @property
    def leads(self) -> bool:
        """Whether this node is a manager that believes it leads."""
        return self.manager is not None and self.manager.driver.core.leads

    @property
    def serving(self) -> frozenset[NodeId]:
        """The nodes whose agents are connected to this manager."""
        assert self.manager is not None, "only managers serve sessions"
        return self.manager.sessions.serving

    def carry_out(self, work: Work) -> None:
        """Run `work` for an operator: now, or when a paused process resumes."""
        self.loop.run(work)

    # --- an agent -----------------------------------------------------------------------------

    def _agent(
        self,
        me: Peer,
        managers: Sequence[Peer],
        on_roster: Callable[[Roster], None] | None = None,
    ) -> Agent:
        host, loop, checkers = self.host, self.loop, self._shared.checkers
        rng = random.Random(host.rng.getrandbits(64))
        runtime = SimRuntime(host, loop, rng, checkers.carrying_out)
        agent = Agent(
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
            [runtime],
            Surroundings(
                wall_ms=host.wall_ms,
                boot_ms=lambda: loop.clock.now_ms,
                rng=rng,
                calls=partial(SimCalls, loop),
                describe=self._describe,
            ),
            on_roster=on_roster,
            wrapping=host.disk.data_key,
        )
        supervisor = agent.supervisor
        supervisor.performer = _WatchedPerformer(
            supervisor.performer, partial(self._decides, agent)
        )
        return agent

    async def _describe(self, *_: object) -> NodeDescription:
        return self.host.description

    def _decides(self, agent: Agent, task_id: TaskId, step: Step) -> None:
        if isinstance(step, Stop) and step.fenced:
            self._shared.checkers.tasks.fences(self.id, task_id, agent._lease.contact_ms)


class _WatchedPerformer(StepRunner):
    """Tells the checkers each step that an agent decides on."""

    def __init__(self, right: StepRunner, decides: Callable[[TaskId, Step], None]) -> None:
        super().__init__(right._runtimes, right._files)
        self._decides = decides

    async def perform(self, record: TaskRecord, step: Step) -> Held | Failure | None:
        """Carry out a step."""
        self._decides(record.task_id, step)
        return await super().perform(record, step)


class _WatchedStates(RollingHash):
    """Tells the checkers the result of each applied entry."""

    def __init__(
        self,
        loop: EventLoop,
        manager: ManagerNode,
        checkers: Checkers,
        trace: Trace,
        right: RollingHash,
    ) -> None:
        self._loop, self._trace = loop, trace
        self._core, self._checkers = manager.driver.core, checkers
        self._is_open = False
        super().__init__(
            manager.driver.feed.view, window=right._window, state_every_ms=right._state_every_ms
        )
        self.tell, self.due = right.tell, right.due
        self._is_open = True

    def restart(self, view: View) -> None:
        """Continue from a complete state, received from the leader."""
        super().restart(view)
        if self._is_open and not self._loop.is_over:
            self._trace.log("install", f"{self._core.id} takes a snapshot of {view.index}")
            self._checkers.restored(self._core.id, view)

    def note(self, view: View, outcome: Outcome, changed: Collection[Key]) -> None:
        """Include the result of the entry that led to `view`."""
        super().note(view, outcome, changed)
        assert isinstance(self._core, WatchedCore), "simulated managers have watched cores"
        entry = self._core.due.pop(view.index)
        if not self._loop.is_over:
            self._checkers.applied(self._core.id, entry, view, outcome, frozenset(changed))
