"""Hold the real store and control loop of a cluster whose leader never fails."""

from collections.abc import Iterator

from meshswarm.control.decide import decide
from meshswarm.control.nodes.liveness import Liveness, LivenessPolicy
from meshswarm.control.pass_state import Kept
from meshswarm.forecast.clock import Violation
from meshswarm.ids import Index, NodeId, Term
from meshswarm.model.network import Wire
from meshswarm.model.node import NodeDescription, NodeRole
from meshswarm.model.resources import Resources
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Task, TaskState
from meshswarm.model.volume_group import PoolFacts
from meshswarm.store.apply import apply
from meshswarm.store.commands import Batch, Command, RegisterNode, encode_command
from meshswarm.store.log_entry import LogEntry
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.outcome import Outcome
from meshswarm.store.view import Key, View
from tools.sim.placement.story import GIB, Host

BEGIN_MS = 1_700_000_000_000

MAX_PASSES = 20
"""How many passes the leader may need at one instant."""

MAX_COMMANDS = 100
"""No story needs this many commands in one pass. A pass that reaches the limit goes in circles."""

POLICY = LivenessPolicy()


class Cluster:
    """The managers, and the state of the hosts. A node's id is its name."""

    def __init__(self, hosts: tuple[Host, ...]) -> None:
        self.hosts = {NodeId(host.name): host for host in hosts}
        self.view, self.now_ms = View(), BEGIN_MS
        self.off_since: dict[NodeId, int] = {}
        self.wake_at_ms: int | None = None
        self._dirty: frozenset[Key] | None = None
        self._kept = Kept()
        for node_id in self.hosts:
            self.register(node_id)

    def copy(self) -> Cluster:
        """Return the same cluster, whose later changes do not affect this one."""
        other = Cluster(())
        other.hosts, other.off_since = self.hosts, dict(self.off_since)
        other.view, other.now_ms = self.view, self.now_ms
        return other

    def register(self, node_id: NodeId) -> None:
        """Announce a start of the node."""
        known = self.view.nodes.get(node_id)
        description = NodeDescription(
            hostname=node_id,
            arch="amd64",
            resources=Resources(nano_cpus=4 * 10**9, memory_bytes=self.hosts[node_id].gib * GIB),
            runtimes=(RuntimeKind.DOCKER,),
            volume_pool=PoolFacts(mirror_obstacle=""),
            wire=Wire(address=f"192.168.0.{[*self.hosts].index(node_id) + 1}", pool="10.32.0.0/12"),
        )
        command = RegisterNode(
            node_id=node_id,
            name=node_id,
            role=NodeRole.WORKER,
            address="",
            incarnation=known.incarnation + 1 if known else 1,
            labels={},
            description=description,
        )
        self.commit(command)

    def commit(self, command: Command) -> Outcome:
        """Apply a command as the next entry of the log."""
        entry = LogEntry(at_ms=self.now_ms, by="sim", request=None, command=encode_command(command))
        index = Index(self.view.index + 1)
        applied = apply(self.view, index=index, term=Term(1), data=entry.encoded())
        self.view = applied.view
        if self._dirty is not None:
            self._dirty |= applied.changed
        return applied.outcome

    def passes(self) -> Iterator[None]:
        """Run the control loop until it has nothing to do now. Yield after each of its entries."""
        silent_ms = {
            node_id: self.now_ms - self.off_since.get(node_id, self.now_ms)
            for node_id in self.hosts
        }
        liveness = Liveness(silent_ms=silent_ms, observing_ms=BEGIN_MS)
        for _ in range(MAX_PASSES):
            decision = decide(
                self.view, self._dirty, liveness, POLICY, self.now_ms, self._kept, MAX_COMMANDS
            )
            self._dirty, self.wake_at_ms = decision.revisit, decision.wake_at_ms
            if decision.refused:
                raise Violation(f"the store refuses a decision: {decision.refused[0]}")
            if len(decision.commands) >= MAX_COMMANDS:
                last = ", ".join(type(command).__name__ for command in decision.commands[-4:])
                raise Violation(f"a pass about {decision.cause} goes in circles: {last}, ...")
            if not decision.commands:
                return
            self.commit(Batch(commands=decision.commands, cause=decision.cause))
            yield
        raise Violation(f"the leader still decides after {MAX_PASSES} passes at one instant")

    def running(self) -> list[Task]:
        """Return the tasks that run on hosts that are on."""
        tasks = (task for task in self.view.tasks.values() if task.node_id not in self.off_since)
        found = (task for task in tasks if task.status.state is TaskState.RUNNING)
        return sorted(found, key=lambda task: (task.service_name, task.slot, task.node_id, task.id))

    def holder_of(self, volume: str) -> NodeId | None:
        """Return the node that has the volume's data; None if no task has used it."""
        primaries = [row.primary for row in self.view.volume_sets.values() if volume in row.names]
        places = (places_of(row).get(volume) for row in self.view.held_volumes.values())
        return min(primaries or filter(None, places), default=None)
