"""Collect the changes of one step of a pool, with the events that tell them."""

from attrs import evolve

from meshswarm.formats.wording import span
from meshswarm.model.node import Node
from meshswarm.model.node_pool import MAX_TEXT, NodePool, PoolEvent, PoolNode, PoolPhase
from meshswarm.store.topics.pools import StepPool
from meshswarm.store.view import View

RETRY_MS, MAX_RETRY_MS = 10_000, 600_000
"""The pause after a provider's first failure. It doubles up to the maximum."""

PROVIDER_FAILS = "no node is given up while the provider fails"


def pause_ms(failures: int) -> int:
    """Return the pause after this number of failures in a row."""
    return min(RETRY_MS << min(failures - 1, 20), MAX_RETRY_MS)


class Draft:
    """The next state of a pool."""

    def __init__(self, view: View, pool: NodePool, now_ms: int) -> None:
        self.view, self.pool, self.spec, self.now_ms = view, pool, pool.spec, now_ms
        self.state = pool.state
        self.nodes = {node.name: node for node in pool.state.nodes}
        self._events: list[PoolEvent] = []

    def in_phase(self, *phases: PoolPhase) -> list[PoolNode]:
        """Return the nodes in these phases, the oldest first."""
        return [node for node in self.nodes.values() if node.phase in phases]

    def row_of(self, node: PoolNode) -> Node | None:
        """Return the node's row in the cluster; None before it registers and after its removal."""
        return None if node.node_id is None else self.view.nodes.get(node.node_id)

    @property
    def provider_fails(self) -> bool:
        """Return whether a `remove` or the last `list` has failed, or an `add` a short time ago."""
        is_failing = any(node.attempts for node in self.in_phase(PoolPhase.REMOVING))
        return is_failing or bool(self.state.list_error) or self.now_ms < self.state.not_before_ms

    def tell(self, event: str, node: str, message: str) -> None:
        """Add an event."""
        self._events.append(PoolEvent(at_ms=self.now_ms, event=event, node=node, message=message))

    def move(self, node: PoolNode, phase: PoolPhase, event: str, message: str) -> None:
        """Let the node begin another phase."""
        self.nodes[node.name] = evolve(node, phase=phase, since_ms=self.now_ms, idle_since_ms=0)
        self.tell(event, node.name, message)

    def fail(self, node: PoolNode, why: str) -> None:
        """Give up a new node, and pause. Nodes that fail during one pause count once."""
        state = evolve(self.state, error=why[:MAX_TEXT])
        if state.not_before_ms <= self.now_ms:
            failures = state.failures + 1
            state = evolve(state, failures=failures, not_before_ms=self.now_ms + pause_ms(failures))
        self.state = state
        pause = span(state.not_before_ms - self.now_ms)
        self.move(node, PoolPhase.REMOVING, "failed", f"the pool pauses for {pause}: {why}")

    def command(self) -> StepPool | None:
        """Return the command that makes these changes; None if there are none."""
        state = evolve(self.state, nodes=tuple(self.nodes.values()))
        if state == self.pool.state and not self._events:
            return None
        events = tuple(self._events)
        return StepPool(
            name=self.pool.name,
            version=self.pool.version,
            state=state,
            events=events,
            keeps_results=True,
            limits_keys=True,
        )
