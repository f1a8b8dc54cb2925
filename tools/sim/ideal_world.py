"""A world with ideal managers: nodes with agents, and leaders that change, but no consensus.

The control loop, `apply`, the agents' decisions and the checkers are the same as in a complete
world. Only the managers are reduced to one value (`ideal`). So runs are faster, and everything that
happens tests the controllers.
"""

import random
from collections.abc import Iterable
from functools import partial

from attrs import frozen

from meshswarm.agent.task_record import Prepare
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.forecast.clock import Clock, EventLoop
from meshswarm.forecast.disk import Disk
from meshswarm.forecast.hosts import EPOCH_MS, Host
from meshswarm.forecast.ideal import CommitTiming, IdealManagers
from meshswarm.forecast.ideal_agent import DirectAgent, Verb
from meshswarm.forecast.trace import Listener, Trace
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.store.apply import Applied
from meshswarm.store.commands import Command
from meshswarm.store.view import View
from tools.sim.checkers.control import ControlChecker, slot_faults
from tools.sim.checkers.evictions import check_decision
from tools.sim.checkers.state import TaskChecker


@frozen(kw_only=True)
class IdealShape:
    """The constants of one world."""

    nodes: int = 4
    users: int = 2
    think_ms: int = 3_000
    """The longest pause between two commands of a user."""
    delay_ms: tuple[int, int] = (1, 30)
    """The shortest and longest time that a message takes between an agent and the managers."""
    verb_ms: tuple[int, int] = (5, 300)
    """The shortest and longest duration of a runtime's operation."""
    skew_ms: int = 0
    """The largest error of a wall clock, also of a leader's."""
    timing: CommitTiming = CommitTiming()
    calm_ms: int | None = None
    """How long a node must be ready before leaders move tasks to it unasked; None: they never
    do."""
    policy: LivenessPolicy = LivenessPolicy(flap_first_ms=2_000, flap_max_ms=20_000)

    @property
    def node_ids(self) -> tuple[NodeId, ...]:
        """The ids of all nodes."""
        return tuple(NodeId(f"n{number}") for number in range(1, self.nodes + 1))


class IdealWorld:
    """All parts of one simulated cluster, and the only source of random numbers."""

    def __init__(
        self, rng: random.Random, shape: IdealShape, listener: Listener | None = None
    ) -> None:
        self.rng, self.shape = rng, shape
        self.clock = Clock()
        self.trace = Trace(self.clock, listener)
        self.changes = 0
        """The number of entries that changed at least one row."""
        self.ideal = IdealManagers(
            self.clock,
            self.trace,
            rng,
            View(),
            policy=shape.policy,
            epoch_ms=EPOCH_MS,
            timing=shape.timing,
            calm_ms=shape.calm_ms,
        )
        self.ideal.decision_checkers.append(check_decision)
        self.ideal.observers.append(self._entry)
        self.hosts = {node_id: self._host(node_id) for node_id in shape.node_ids}
        self.control = ControlChecker()
        self.tasks = TaskChecker(self.hosts, lambda: self.ideal.view)
        self._agents: dict[NodeId, DirectAgent] = {}
        self._leaders = 0
        for node_id in self.hosts:
            self.start(node_id)
        self.elect_leader()

    def _host(self, node_id: NodeId) -> Host:
        skew_ms = self.shape.skew_ms
        return Host(
            id=node_id,
            role=NodeRole.WORKER,
            clock=self.clock,
            rng=self.rng,
            disk=Disk(self.rng),
            skew_ms=self.rng.randint(-skew_ms, skew_ms),
            verb_ms=self.shape.verb_ms,
        )

    def _entry(self, before: View, command: Command, applied: Applied) -> None:
        self.changes += bool(applied.changed)
        name = type(command).__name__
        self.trace.log_message("log", name, f"{applied.view.index} {len(applied.changed)}")
        self.control.entry(before, applied.view, frozenset(applied.changed))

    # --- what can be done ---------------------------------------------------------------------

    def elect_leader(self) -> None:
        """Start a new leader if there is none."""
        if not self.ideal.has_leader:
            self._leaders += 1
            skew_ms = self.shape.skew_ms
            self.ideal.elect(f"leader {self._leaders}", skew_ms=self.rng.randint(-skew_ms, skew_ms))

    def start(self, node_id: NodeId) -> None:
        """Start the node's agent."""
        host = self.hosts[node_id]
        assert host.loop is None, f"{node_id} runs already"
        host.loop = EventLoop(self.clock)
        host.incarnation += 1
        watcher = self._carrying_out
        agent = DirectAgent(host, host.loop, self.ideal, watcher, self.shape.delay_ms)
        self._agents[node_id] = agent

    def kill(self, node_id: NodeId, *, power: bool = False) -> None:
        """End the node's agent, as `kill -9` does. With `power`, all tasks of the host end too."""
        host = self.hosts[node_id]
        assert host.loop is not None, f"{node_id} does not run"
        host.loop.end(silently=power)
        host.loop = None
        del self._agents[node_id]
        self.ideal.session_lost(node_id)
        if power:
            host.lose_power()

    def link(self, node_id: NodeId, is_linked: bool) -> None:
        """Cut the host off from the managers, or connect it again."""
        self.hosts[node_id].is_linked = is_linked
        if node_id in self._agents:
            self._agents[node_id].link_changed()

    def _carrying_out(self, node: NodeId, task_id: TaskId, step: Verb) -> None:
        if isinstance(step, Prepare):
            self.control.runs(step.assignment.task, step.assignment.spec)
        self.tasks.carrying_out(node, task_id, step)

    def run_for(self, ms: int) -> None:
        """Let time pass."""
        self.clock.run_until(self.clock.now_ms + ms)

    def later(self, delay_ms: int, command: Command) -> None:
        """Send a user's command after `delay_ms`. Repeat it until there is a leader."""
        self.clock.after(delay_ms, partial(self._ask, command))

    def _ask(self, command: Command) -> None:
        if not self.ideal.has_leader:
            self.later(50, command)
            return
        outcome = self.ideal.commit(command)
        assert outcome.error is None, f"{command}: {outcome.error}"

    def end(self) -> None:
        """End all simulated processes."""
        self.clock.end()

    # --- what can be seen ---------------------------------------------------------------------

    @property
    def view(self) -> View:
        """Everything that is committed."""
        return self.ideal.view

    def unsettled(self, dead: Iterable[NodeId] = ()) -> list[str]:
        """Return what still differs from what users asked for; empty if the cluster has settled.

        Nodes in `dead` are expected to be down.
        """
        gone = set(dead)
        alive = [node for node in self.hosts if node not in gone]
        found: list[str] = []
        for node in self.hosts:
            row = self.view.nodes.get(node)
            wanted = NodeState.DOWN if node in gone else NodeState.READY
            if row is None or row.state is not wanted:
                found.append(f"{node} is {row.state.value if row else 'not known'}")
        return found or [*slot_faults(self.view, alive), *self.tasks.leftovers(alive)]
