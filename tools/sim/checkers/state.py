"""Checkers of the replicated state and of the running tasks, and `Checkers`, which holds all of
them.

Checkers see what a manager sends, what is on its disk and which tasks run. They keep records of
their own and raise `Violation` when something contradicts these.
"""

from collections.abc import Callable, Iterable, Iterator

from attrs import define, field

from meshswarm.agent.task_record import Held, HeldState, Prepare, Remove, Start, Stop
from meshswarm.cluster.journal.files import JournalWrite
from meshswarm.forecast.clock import Violation
from meshswarm.forecast.disk import Disk
from meshswarm.forecast.hosts import Host
from meshswarm.ids import Index, NodeId, TaskId
from meshswarm.model.task import Health, Task, TaskState
from meshswarm.raft.core import RaftCore
from meshswarm.raft.messages import Message
from meshswarm.raft.ready import ReadState, Ready
from meshswarm.raft.status import RaftStatus
from meshswarm.raft.types import Entry, EntryKind
from meshswarm.store.feed import row_of
from meshswarm.store.outcome import Outcome
from meshswarm.store.view import Key, Table, View
from meshswarm.store.view_encoding import encode_view
from tools.sim.checkers.clocks import ClockChecker
from tools.sim.checkers.control import ControlChecker, leaves, starts_first, waits_for_node
from tools.sim.checkers.history import RequestHistory
from tools.sim.checkers.jobs import JobChecker
from tools.sim.checkers.limits import check_view
from tools.sim.checkers.raft import RaftChecker
from tools.sim.checkers.register_history import RegisterHistory

COMPARE_EVERY = 32
"""At every index that is a multiple of this, the complete states of the managers are compared."""


@define(eq=False)
class StateChecker:
    """Checks that all managers have the same state at the same index."""

    views: list[View] = field(factory=lambda: [View()])
    """The state at each index, from the first manager that applied the entry."""
    changes: int = 0
    """The number of entries that changed at least one row."""
    control: ControlChecker = field(factory=ControlChecker)
    _outcomes: list[Outcome] = field(factory=lambda: [Outcome(index=Index(0))])
    _applied: dict[NodeId, Index] = field(factory=dict)

    @property
    def newest(self) -> View:
        """The newest state that any manager has reached."""
        return self.views[-1]

    def knew(self, node: NodeId) -> bool:
        """Return whether the node was ever registered in the cluster."""
        return any(node in view.nodes for view in reversed(self.views))

    def applied(
        self, node: NodeId, entry: Entry, view: View, outcome: Outcome, changed: frozenset[Key]
    ) -> bool:
        """Check an entry that a manager applied.

        Return whether it is the first manager to apply it.
        """
        before = self._applied[node]
        if entry.index != before + 1 or view.index != entry.index:
            raise Violation(f"{node} applies {entry.index} after {before}")
        self._applied[node] = entry.index
        if entry.index == len(self.views):
            known = self.newest
            self.views.append(view)
            self._outcomes.append(outcome)
            self.changes += bool(changed)
            self.control.entry(known, view, changed)
            return True
        if outcome != self._outcomes[entry.index]:
            raise Violation(f"{node} says {outcome}, others {self._outcomes[entry.index]}")
        known = self.views[entry.index]
        if (view.clients, view.clock_ms) != (known.clients, known.clock_ms):
            raise Violation(f"{node} has other requests than others at index {entry.index}")
        self._compare_rows(node, view, changed)
        if entry.index % COMPARE_EVERY == 0:
            self._compare_bytes(node, view)
            check_view(view)
        return False

    def restored(self, node: NodeId, view: View) -> None:
        """Check the state that a manager loaded from its own snapshot or received from the
        leader."""
        if view.index >= len(self.views):
            raise Violation(f"{node} restores {view.index}, which nobody applied")
        self._compare_bytes(node, view)
        self._applied[node] = view.index

    def _compare_rows(self, node: NodeId, view: View, changed: frozenset[Key]) -> None:
        for key in changed:
            if _row(view, key) != _row(self.views[view.index], key):
                raise Violation(f"{node} has another {key} than others at index {view.index}")

    def _compare_bytes(self, node: NodeId, view: View) -> None:
        if encode_view(view) != encode_view(self.views[view.index]):
            raise Violation(f"{node} has another state than others at index {view.index}")


def _row(view: View, key: Key) -> object:
    """Return the row of a key.

    Return None for revisions: they come and go with their service, and `_compare_bytes` covers
    them.
    """
    return None if key[0] is Table.REVISIONS else row_of(view, *key)


@define(eq=False)
class TaskChecker:
    """Checks what agents do with containers against what is committed."""

    hosts: dict[NodeId, Host]
    newest: Callable[[], View]
    """Returns the newest state that any manager has reached."""
    _fenced: set[TaskId] = field(factory=set)

    def carrying_out(
        self, node: NodeId, task_id: TaskId, step: Prepare | Start | Stop | Remove
    ) -> None:
        """Check a step of an agent at the moment when it takes effect."""
        row = self.newest().tasks.get(task_id)
        if isinstance(step, Stop):
            self._stops(node, row)
        elif isinstance(step, Start) and row is not None:
            self._starts(node, row)

    def fences(self, node: NodeId, task_id: TaskId, contact_ms: int) -> None:
        """Check that an agent without contact to a manager may stop this task.

        Only tasks with `stop_after` may be stopped, and only after that time. The last contact was
        at `contact_ms`.
        """
        host, row = self.hosts[node], self.newest().tasks.get(task_id)
        alone_ms = host.clock.now_ms - contact_ms
        after_s = None if row is None else self.newest().spec_of(row).task.stop_after_s
        if row is not None and (after_s is None or alone_ms < 1_000 * after_s):
            raise Violation(f"{node} ends {row.name} after {alone_ms} ms without a manager")
        self._fenced.add(task_id)

    def _stops(self, node: NodeId, row: Task | None) -> None:
        """Raise `Violation` if an agent stops a task that is meant to run.

        An agent may stop a task on its own only if the task is unhealthy or was fenced.
        """
        if row is None or not row.is_live or row.node_id != node or row.id in self._fenced:
            return
        held = self.hosts[node].runtime.board.look(row.id)
        if held is None or held.health is not Health.UNHEALTHY:
            raise Violation(f"{node} stops {row.name}, which is meant to run")

    def _starts(self, node: NodeId, row: Task) -> None:
        """Raise `Violation` if another task of the same slot still runs.

        Allowed are: a task on a node that was given up as lost, the old task of a start-first
        update, and two tasks that are both meant to run. `ControlChecker` has judged the last case
        when the second task was created.
        """
        self._starts_alone(node, row)
        if row.status.state is TaskState.LOST:
            return
        for other_node, held in self._running(self.hosts):
            other = self.newest().tasks.get(held.task_id)
            if other is None or other.id == row.id or other.status.state is TaskState.LOST:
                continue
            is_older = other.revision != row.revision
            if is_older and starts_first(self.newest(), row.service_id):
                continue
            if leaves(self.newest(), other) or other.is_live:
                continue
            if (other.service_id, other.slot) == (row.service_id, row.slot) and (
                row.slot or other_node == node
            ):
                raise Violation(f"{node} starts {row.name} while {other.name} still runs")

    def _starts_alone(self, node: NodeId, row: Task) -> None:
        """Raise `Violation` if a slot with `stop_after` gets a second running task, even when the
        first one counts as lost.

        Hosts whose agent was away recently, or whose runtime fails, are exempt: they could not stop
        the task in time.
        """
        spec = self.newest().spec_of(row).task
        if spec.stop_after_s is None or row.slot == 0:
            return
        for other_node, held in self._running(self.hosts):
            is_same = (held.service_id, held.slot) == (row.service_id, row.slot)
            is_other = held.task_id != row.id and held.stop_after_s is not None
            if is_same and is_other and self.hosts[other_node].is_steady:
                raise Violation(
                    f"{node} starts {row.name} while {held.task_id} still runs on {other_node}, "
                    "whose agent should have ended it"
                )

    def _running(self, nodes: Iterable[NodeId]) -> Iterator[tuple[NodeId, Held]]:
        for node in nodes:
            for held in self.hosts[node].runtime.board.all():
                if held.state is HeldState.RUNNING:
                    yield node, held

    def leftovers(self, nodes: list[NodeId]) -> list[str]:
        """Return the differences between running and wanted tasks on these nodes, for a cluster at
        rest."""
        view = self.newest()
        running = {held.task_id: node for node, held in self._running(nodes)}
        found: list[str] = []
        for task in sorted(view.tasks.values(), key=lambda task: task.id):
            is_reached = task.is_live and not waits_for_node(view, task, nodes)
            if is_reached and running.get(task.id) != task.node_id:
                found.append(f"{task.name} ({task.status.state.label}) does not really run")
            if not task.is_live and task.id in running:
                found.append(f"{task.name} runs, and is not meant to")
            if not task.is_live and not task.status.state.is_terminal:
                found.append(f"{task.name} still stops")
        held = [(node, held) for node in nodes for held in self.hosts[node].runtime.board.all()]
        strays = [
            f"{node} holds {other.task_id} ({other.state.name}), which has no row"
            for node, other in held
            if other.task_id not in view.tasks
        ]
        return found + strays


@define(eq=False)
class Checkers:
    """All checkers of one run. Simulated processes report to them through this class."""

    raft: RaftChecker
    states: StateChecker
    tasks: TaskChecker
    history: RequestHistory
    registers: RegisterHistory
    jobs: JobChecker = field(factory=JobChecker)
    clocks: ClockChecker = field(factory=ClockChecker)

    def sent(self, message: Message, disk: Disk) -> None:
        """Check a message that leaves a manager whose disk is `disk`."""
        self.raft.sent(message, disk)

    def heard(self, core: RaftCore, peer: NodeId) -> None:
        """Check that a leader assumes only what a peer has really acknowledged."""
        state = core._state
        if state.reign is not None and peer in state.reign.peers:
            match = state.reign.peers[peer].match
            self.raft.believes(state.id, state.term, peer, match)

    def asked(self, core: RaftCore, context: object) -> None:
        """Note that a manager starts to confirm a read."""
        self.raft.asked(core.id, core.term, context)

    def confirms(self, core: RaftCore, read: ReadState) -> None:
        """Check a read that a manager has confirmed."""
        self.raft.confirms(core.id, core._state.conf.voters, read)

    def ready(self, status: RaftStatus, ready: Ready) -> None:
        """Check the work that a Raft core hands out."""
        self.raft.ready(status, ready)

    def wrote(self, node: NodeId, write: JournalWrite) -> None:
        """Check a write that has become durable."""
        self.raft.wrote(node, write)

    def lost(self, node: NodeId, *, term_and_vote: bool = False) -> None:
        """Note that a manager lost its log, and with `term_and_vote` also these."""
        self.raft.lost(node, term_and_vote=term_and_vote)

    def started(self, node: NodeId, disk: Disk, view: View) -> None:
        """Check the log and the state with which a manager starts."""
        self.raft.started(node, disk)
        self.states.restored(node, view)

    def restored(self, node: NodeId, view: View) -> None:
        """Check the state that a manager received from the leader."""
        self.states.restored(node, view)

    def applied(
        self, node: NodeId, entry: Entry, view: View, outcome: Outcome, changed: frozenset[Key]
    ) -> None:
        """Check an entry that a manager applied."""
        before = self.states.views[entry.index - 1]
        is_news = self.states.applied(node, entry, view, outcome, changed)
        if is_news:
            self.jobs.applied(before, view, changed)
            self.clocks.applied(view, self.raft.conf.voters)
        if is_news and entry.kind is EntryKind.NORMAL:
            self.history.committed(entry.index, entry.data, before, outcome, changed)

    def carrying_out(
        self, node: NodeId, task_id: TaskId, step: Prepare | Start | Stop | Remove
    ) -> None:
        """Check a step of an agent at the moment when it takes effect."""
        if isinstance(step, Prepare):
            self.states.control.runs(step.assignment.task, step.assignment.spec)
        self.tasks.carrying_out(node, task_id, step)
        newest = self.states.newest
        if isinstance(step, Start) and task_id in newest.tasks:
            self.jobs.starts(newest, newest.tasks[task_id])
