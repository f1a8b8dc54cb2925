"""Track which heartbeats of agents the leader knows of. A manager may confirm only these.

An agent stops tasks with `stop_after` when no manager has confirmed its heartbeats for some time.
The leader replaces these tasks after a longer time without news of the node. Both times must start
at the same heartbeat. So a manager does not confirm the last heartbeat that it heard, but the last
one that the leader knows of. That is the last heartbeat before a report that the leader has
acknowledged. Otherwise a task might run twice if messages between two managers arrive in one
direction only.

Times are milliseconds of a monotonic clock given by the caller. Pure, without side effects.
"""

from collections import deque

from meshswarm.ids import NodeId

MAX_REPORTS = 64
"""How many reports may wait for the leader's acknowledgement. Older ones count as lost."""

MAX_BEATS = 32
"""How many recent heartbeats are kept of each agent."""

MAX_NODES = 20_000
"""How many agents are tracked."""


class HeartbeatVouching:
    """Tracks the reports of one manager, and the heartbeats that it has heard."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._sequence = 0
        self._reports: deque[tuple[int, int]] = deque(maxlen=MAX_REPORTS)
        self._known: dict[NodeId, int] = {}
        """For each other manager, the time of the last report that it has acknowledged."""
        self._heartbeats: dict[NodeId, deque[tuple[int, int]]] = {}

    def reporting(self, now_ms: int) -> int:
        """Note a new report of everything heard until now. Returns its number."""
        self._sequence += 1
        self._reports.append((self._sequence, now_ms))
        return self._sequence

    def confirmed(self, leader: NodeId, sequence: int) -> None:
        """Note that a leader has this report."""
        for number, at_ms in self._reports:
            if number == sequence:
                self._known[leader] = max(at_ms, self._known.get(leader, at_ms))

    def heard(self, node_id: NodeId, heartbeat: int, now_ms: int) -> None:
        """Note a heartbeat with this number."""
        if node_id in self._heartbeats or len(self._heartbeats) < MAX_NODES:
            heartbeats = self._heartbeats.setdefault(node_id, deque(maxlen=MAX_BEATS))
            heartbeats.append((heartbeat, now_ms))

    def forget(self, node_id: NodeId) -> None:
        """Forget a node whose session has ended. A new process of the node numbers its heartbeats
        anew."""
        self._heartbeats.pop(node_id, None)

    def vouched(self, node_id: NodeId, leader: NodeId | None) -> int:
        """Return the agent's newest heartbeat that the present leader knows of; 0 if there is
        none."""
        if leader is None:
            return 0
        until_ms = None if leader == self._me else self._known.get(leader, -1)
        heartbeats = self._heartbeats.get(node_id, ())
        return max(
            (n for n, at_ms in heartbeats if until_ms is None or at_ms <= until_ms), default=0
        )
