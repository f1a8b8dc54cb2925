"""Rank the nodes that may take a task: the smallest score wins.

Two rules come first, whatever the strategy. A node where this revision failed repeatedly is taken
only if no other will do. Then the node wins that keeps most of the service's optional affinity
rules.

Load is measured by reservations and relative to the node's size, not by the number of tasks. The
node's name breaks ties.
"""

from collections import Counter
from collections.abc import Callable, Iterable

from meshswarm.control.scheduling.filters import is_kept
from meshswarm.control.scheduling.loads import ASSUMED_MEMORY_BYTES, ASSUMED_NANO_CPUS, Load
from meshswarm.ids import NodeId
from meshswarm.model.node import Node
from meshswarm.model.placement import Strategy
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import STOPPED_OUTSIDE, DesiredState, Task, TaskState

FAILURES = 3
"""After this many recent failures of a revision on a node, other nodes are preferred."""

RECENT_MS = 300_000
"""How long a failure counts as recent, from the task's creation."""

WHOLE = 1_000_000
"""All CPUs, or all memory, of a node, in the integer shares that scores compare."""

NANO_CPUS, MEMORY_BYTES = 1_000_000_000, 1 << 30
"""The assumed size of a node that does not report its size."""

Score = tuple[int | str, ...]
"""A node's rank, comparable within a strategy. The first part is the most urgent one; the last two
are the node's name and id."""

URGENT = 1
"""How many parts of a score weigh more than an even spread over labels."""

MANY = 1_000
"""More than the number of optional rules that a service can have."""


def node_of(score: Score) -> NodeId:
    """Return the node that the score belongs to."""
    return NodeId(str(score[-1]))


class NodeScores:
    """Scores nodes for a service while its tasks are placed one after the other."""

    def __init__(self, spec: TaskSpec, name: str, failures: Counter[NodeId]) -> None:
        self._name = name
        self._bad = _shunned(failures)
        self._optional_rules = tuple(r for r in spec.placement.affinities if not r.is_required)
        self._nano_cpus = max(spec.reservations.nano_cpus, ASSUMED_NANO_CPUS)
        self._memory_bytes = max(spec.reservations.memory_bytes, ASSUMED_MEMORY_BYTES)
        self._is_spread = spec.placement.strategy is Strategy.SPREAD
        self._rank = _RANKS[spec.placement.strategy]

    def score(self, node: Node, load: Load, placed: int = 0) -> Score:
        """Return the node's score for one more task, after `placed` new ones that `load` does not
        count."""
        has, node_id = node.description.resources, node.id
        more = placed + 1
        cpus = (
            (load.weighed_nano_cpus + more * self._nano_cpus)
            * WHOLE
            // (has.nano_cpus or NANO_CPUS)
        )
        memory = (
            (load.weighed_memory_bytes + more * self._memory_bytes)
            * WHOLE
            // (has.memory_bytes or MEMORY_BYTES)
        )
        urgent = 0
        if self._optional_rules or self._bad:
            urgent = self._urgency(node_id, load)
        name = self._name
        live = placed + (load.live_of(name) if load.stopping else load.services.get(name, 0))
        tasks = placed + load.tasks
        if self._is_spread:
            return (urgent, live, cpus + memory, tasks, node.name, node_id)
        return (urgent, *self._rank(live, cpus, memory), tasks, node.name, node_id)

    def _urgency(self, node_id: NodeId, load: Load) -> int:
        """Return the score's first part: repeated failures, then broken optional rules."""
        unkept = sum(not is_kept(rule, load) for rule in self._optional_rules)
        return (node_id in self._bad) * MANY + unkept


def _binpack(live: int, cpus: int, memory: int) -> tuple[int, ...]:
    """Prefer the fullest node, but put overfull nodes last: reservations may be too small, or
    missing."""
    fullest = max(cpus, memory)
    return (fullest > WHOLE, fullest if fullest > WHOLE else -fullest)


def _balanced(live: int, cpus: int, memory: int) -> tuple[int, ...]:
    """Prefer the node whose CPUs and memory would be used the least, and most alike."""
    return (max(cpus, memory), abs(cpus - memory), live)


_RANKS: dict[Strategy, Callable[[int, int, int], tuple[int, ...]]] = {
    Strategy.SPREAD: lambda live, cpus, memory: (live, cpus + memory),
    Strategy.BINPACK: _binpack,
    Strategy.BALANCED: _balanced,
}
"""What each strategy compares. The arguments are the service's tasks on the node, and the shares of
its CPUs and its memory that would be taken."""


def recent_failures(tasks: Iterable[Task], revision: int, now_ms: int) -> Counter[NodeId]:
    """Return how often the revision failed recently on each node."""
    return Counter(
        task.node_id
        for task in tasks
        if task.node_id is not None
        and counts_against_node(task)
        and task.revision == revision
        and task.created_at_ms > now_ms - RECENT_MS
    )


def counts_against_node(task: Task) -> bool:
    """Return whether the task failed on a node without being stopped."""
    return (
        task.status.state in (TaskState.FAILED, TaskState.REJECTED)
        and task.node_id is not None
        and task.status.reason not in STOPPED_OUTSIDE
        and task.desired <= DesiredState.RUNNING
    )


def shunned(tasks: Iterable[Task], revision: int, now_ms: int) -> frozenset[NodeId]:
    """Return the nodes on which the revision failed so often recently that any other node is
    better."""
    return _shunned(recent_failures(tasks, revision, now_ms))


def _shunned(failures: Counter[NodeId]) -> frozenset[NodeId]:
    return frozenset(node_id for node_id, count in failures.items() if count >= FAILURES)
